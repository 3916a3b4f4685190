"""Find the replicas that have registered a part or one that covers it."""

from __future__ import annotations

from coordinator.api import Check, MultiFailed, NoNode
from replica.protocol.part_name import PartName
from replica.protocol.znodes import ReplicaZnodes, TableZnodes
from replica.replication.keeper.session import ServerSession


async def registered(session: ServerSession, replica: ReplicaZnodes, part: PartName) -> str | None:
    """The part of a replica that is or covers it."""
    if await session.exists(replica.part(str(part))) is not None:
        return str(part)
    try:
        names = await session.children(replica.parts)
    except NoNode:
        return None
    return next((name for name in names if (each := PartName.try_parse(name)) and each.contains(part)), None)


async def holders(session: ServerSession, table: TableZnodes, part: PartName) -> list[str] | None:
    """The replicas that all have the part at one moment; None when something has changed meanwhile: look again.

    Raises CoordinationError.
    """
    replicas = [table.replica(name) for name in sorted(await session.children(table.replicas))]
    found = [(replica, await registered(session, replica, part)) for replica in replicas]
    having = [(replica, name) for replica, name in found if name is not None]
    try:
        if having:
            await session.multi([Check(replica.part(name)) for replica, name in having])
    except MultiFailed:
        return None
    return [replica.name for replica, _ in having]
