"""Whether this replica has done already what an entry asks for."""

from __future__ import annotations

from replica.protocol.part_name import PartName
from replica.replication.keeper.session import ServerSession
from replica.replication.state.replicated import TableState


async def has_part(state: TableState, session: ServerSession, name: PartName) -> bool:
    """Whether this replica has, and has registered, the part or one that covers it.

    This is how the inserting replica finishes its own entry, also while its insert has not ended yet.
    """
    part = state.store.pre_active(name) or state.store.active_containing(name)
    # Unlike `exists`, `get_many` can share a request with the other entries of a batch.
    return part is not None and None not in await session.get_many([state.znodes.part(str(part.name))])
