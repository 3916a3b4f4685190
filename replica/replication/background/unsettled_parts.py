"""Activate or delete the pre-active parts whose commit got no response, such as those of fetches and merges.

When a connection is lost, the replica cannot know whether the coordinator registered the part. Under a later session
the old request can no longer arrive, so one read of the part's znode decides. An insert's part never comes here: it
is active until its check (`TableState.show_uncertain_part`).
"""

from __future__ import annotations

import logging

from coordinator.api import SessionLost
from replica.replication.keeper.session import ServerSession
from replica.replication.state.replicated import TableState
from replica.storage.runtime.cancellation import to_the_end

log = logging.getLogger(__name__)


async def settle_parts(state: TableState, session: ServerSession) -> None:
    """Activate each such part if it is registered, and otherwise delete it, until the session is lost."""
    while True:
        await state.unsettled_parts.wait()
        for name in state.unsettled_parts:
            try:
                registered = await session.exists(state.znodes.part(str(name))) is not None
            except SessionLost:
                return
            state.unsettled_parts.settle(name)
            part = state.store.pre_active(name)
            if part is None:
                continue
            if registered:
                state.activate(part)
                continue
            log.warning("%s: part %s was never committed", state.full_name, name)
            try:
                # Nothing retries this: if the session ended halfway, the part would block its own fetch.
                await to_the_end(state.store.delete(part))
            except OSError as problem:
                log.error("%s: cannot discard part %s: %s", state.full_name, name, problem)
