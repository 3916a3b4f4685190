"""Check missing or unreadable parts, so that the queue does not wait for them forever.

A check has one of these results:

- Nothing is wrong, or another replica will supply the part.
- The part is registered here but is broken or missing, so it is fetched again (`operations/fetch_again.py`).
- No replica has it, so it is lost forever and an empty part replaces it (`operations/lost_part.py`).
- It is active but not registered, as after an insert whose commit never arrived, so it is detached.

ClickHouse: ReplicatedMergeTreePartCheckThread.cpp, `checkPartAndFix`, `searchForMissingPartAndFetchIfPossible`.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial

from coordinator.api import CoordinationError, NoNode, SessionLost
from replica.api.errors import ChecksumDoesntMatch, ClickHouseError, CorruptedData, LogicalError, NoSuchDataPart
from replica.protocol.log_entry import MERGE_TYPES
from replica.protocol.part_name import PartName
from replica.replication.keeper.session import ServerSession
from replica.replication.operations.fetch_again import fetch_again, unregister_replaced
from replica.replication.operations.lost_part import replace_by_empty_part
from replica.replication.scheduling.queue import QueuedEntry
from replica.replication.state.parts_to_check import YOUNG_PART_SECONDS
from replica.replication.state.replicated import Puller, TableState
from replica.storage.parts.checksums import PartHeader, compare
from replica.storage.parts.part_files import verified_part
from replica.storage.parts.part_store import PartState, StoredPart

log = logging.getLogger(__name__)

ERROR_SECONDS = 5.0
_OUTDATED_SLACK_SECONDS = 30.0


async def check_parts(state: TableState, session: ServerSession, puller: Puller) -> None:
    """Check each scheduled part when it is due, one at a time, until the session is lost."""
    loop = asyncio.get_running_loop()
    while True:
        name = state.parts_to_check.due(loop.time())
        if name is None:
            await state.parts_to_check.wait(loop.time())
            continue
        try:
            again_after = await check_part(state, session, puller, name)
        except SessionLost:
            return
        except LogicalError:
            raise
        except (ClickHouseError, CoordinationError, OSError) as problem:
            log.warning("%s: cannot check part %s: %s", state.full_name, name, problem)
            again_after = ERROR_SECONDS
        if again_after is None:
            state.parts_to_check.settle(name)
        else:
            state.parts_to_check.put_off(name, loop.time() + again_after)


async def check_part(state: TableState, session: ServerSession, puller: Puller, name: PartName) -> float | None:
    """Check and repair one part. Return the seconds until its next check, or None if it needs none.

    Raises CoordinationError, OSError, and Aborted while log pulling is stopped.
    """
    covering = state.store.active_containing(name)
    if covering is not None and covering.name != name:
        await unregister_replaced(state, session, name)
        return None
    registered = await _registered(session, state.znodes.part(str(name)))
    part = state.store.get(name)
    if name in state.parts_to_check.uncertain and (part is None or part.state is PartState.OUTDATED):
        return None  # it was dropped or detached meanwhile
    if part is None:
        if registered is not None:
            await fetch_again(state, session, name, puller)
            return None
        await _search(state, session, puller, name)
        return None
    if part.state is PartState.PRE_ACTIVE:
        return YOUNG_PART_SECONDS  # its commit is not decided yet
    if part.state is PartState.OUTDATED:
        return state.structure.settings.old_parts_lifetime + _OUTDATED_SLACK_SECONDS
    if registered is None:
        return await _unexpected(state, part)
    await _verify(state, session, puller, part, registered)
    return None


async def _registered(session: ServerSession, path: str) -> PartHeader | None:
    try:
        value, _ = await session.get(path)
    except NoNode:
        return None
    return PartHeader.parse(value)


async def _unexpected(state: TableState, part: StoredPart) -> float | None:
    """Detach an unregistered part, or return the seconds to wait if it is so young that its commit may still arrive.

    The commit of an uncertain part cannot arrive any more, because its session has ended.
    """
    age = state.now() - part.modification_time
    if age < YOUNG_PART_SECONDS and part.name not in state.parts_to_check.uncertain:
        return min(YOUNG_PART_SECONDS, YOUNG_PART_SECONDS - age)  # longer only says that the clock was set back
    log.warning("%s: part %s is on the disk but not registered, detaching it", state.full_name, part.name)
    await state.store.detach(part, "unexpected")
    return None


async def _verify(
    state: TableState, session: ServerSession, puller: Puller, part: StoredPart, registered: PartHeader
) -> None:
    """Verify all of the part's data against its znode. A broken part moves to `detached/` and is fetched again."""
    environment = state.environment
    try:
        files = await state.store.files(part.name)
        job = partial(verified_part, files, environment.codec)
        compare((await environment.workers.run("check part", job)).header, registered)
        return
    except (CorruptedData, ChecksumDoesntMatch, NoSuchDataPart) as problem:
        if state.store.get(part.name) is not part or part.state is not PartState.ACTIVE:
            return  # it was replaced while it was read
        log.error("%s: part %s is broken: %s", state.full_name, part.name, problem)
    await state.store.detach(part, "broken")
    await fetch_again(state, session, part.name, puller)


# --- a part that is neither here nor registered here ---------------------------------------------------------


async def _search(state: TableState, session: ServerSession, puller: Puller, name: PartName) -> None:
    """Replace a missing part with an empty one, unless some replica, active or not, can still supply its rows.

    That replica may have the part, one that covers it, or parts that it covers. ClickHouse waits for a merge only if
    such smaller parts exist at both ends of the range. Here any of them is enough, since the empty part would cover
    it and remove its rows.
    """
    await session.sync(state.znodes.table.root)  # never declare a part lost on stale reads
    registered = await _parts_of_replicas(state, session)
    # The usual case needs no parsing, which for every entry of a long queue would be quadratic.
    is_available = any(str(name) in names for names in registered)
    parts = [] if is_available else [part for names in registered for part in map(PartName.try_parse, names) if part]
    if is_available or any(each.contains(name) for each in parts):
        log.info("%s: missing part %s is available from a replica", state.full_name, name)
        return
    has_piece = any(name.contains(each) for each in parts)
    making = _entry_making(state, name)
    if making is not None:
        for source in making.entry.source_parts:
            if state.store.active_containing(source) is None:
                state.check_part(source)
        return
    if has_piece:
        log.info("%s: waiting for missing part %s to be merged from the parts that it covers", state.full_name, name)
        return
    if await replace_by_empty_part(state, session, puller, name):
        await state.note_progress()


async def _parts_of_replicas(state: TableState, session: ServerSession) -> list[list[str]]:
    """Return the part names that each replica has registered, this one last."""
    table, own = state.znodes.table, state.znodes.name
    replicas = sorted(await session.children(table.replicas), key=lambda name: (name == own, name))
    found = []
    for replica in replicas:
        try:
            found.append(await session.children(table.replica(replica).parts))
        except NoNode:
            continue  # it is being dropped
    return found


def _entry_making(state: TableState, name: PartName) -> QueuedEntry | None:
    """Return the queued merge or mutation that produces the part."""
    return next(
        (each for each in state.queue if each.entry.type in MERGE_TYPES and each.entry.new_part == name), None
    )
