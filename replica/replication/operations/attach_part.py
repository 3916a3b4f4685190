"""ATTACH_PART: take the part from this replica's own `detached/` if it is there, or fetch it.

ClickHouse: StorageReplicatedMergeTree.cpp, `attachPartHelperFoundValidPart`.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial

from replica.api.errors import ClickHouseError
from replica.protocol.log_entry import LogEntry
from replica.protocol.part_move import MoveState
from replica.replication.keeper.session import ServerSession
from replica.replication.operations.clone_part import download_from_shard, waiting_move
from replica.replication.operations.commit_part import commit_part
from replica.replication.operations.get_part import exact_source, get_part
from replica.replication.scheduling.queue import QueuedEntry
from replica.replication.state.replicated import TableState
from replica.storage.parts.part_files import part_header, verified_part
from replica.storage.parts.part_store import TemporaryPart
from replica.storage.runtime.cancellation import to_the_end

log = logging.getLogger(__name__)


async def attach_part(state: TableState, session: ServerSession, queued: QueuedEntry) -> None:
    """Take or fetch what the entry wants. Raises what fetching and committing raise."""
    found = await _in_detached(state, queued.entry)
    temporary = None if found is None else await _taken(state, found)
    temporary = temporary or await _from_source_shard(state, session, queued.entry)
    if temporary is None:
        await get_part(state, session, queued)
        return
    assert queued.entry.new_part is not None
    await commit_part(state, session, temporary, queued.entry.new_part)


async def _from_source_shard(state: TableState, session: ServerSession, entry: LogEntry) -> TemporaryPart | None:
    """Download a moving part again if its copy in `detached/` is gone and no replica here can send it.

    A plain fetch would declare it lost, although the source shard still has it.
    """
    assert entry.new_part is not None
    task = await waiting_move(session, entry, MoveState.DESTINATION_ATTACH)
    if task is None or await exact_source(state, session, entry.new_part) is not None:
        return None
    temporary = await download_from_shard(state, session, task.source, task.move.part_name)
    if temporary.image.header.total == entry.part_checksum:
        return temporary
    await state.store.discard(temporary)
    return None


async def _in_detached(state: TableState, entry: LogEntry) -> str | None:
    """The folder of the first part of the entry's partition and content that was detached on purpose."""
    assert entry.new_part is not None
    detached = state.store.detached
    for each in await detached.names():
        if each.part is None or each.reason or each.part.partition_id != entry.new_part.partition_id:
            continue
        try:
            if part_header(await detached.files(each.folder)).total == entry.part_checksum:
                return each.folder
        except ClickHouseError as problem:
            log.warning("%s: %s in detached/ is not a valid part: %s", state.full_name, each.folder, problem)
    return None


async def _taken(state: TableState, folder: str) -> TemporaryPart | None:
    """Claim the detached part. Return None, and leave it, if it is corrupted."""
    path = await state.store.detached.claim(folder)
    try:
        files = await state.store.detached.claimed_files(path)
        job = partial(verified_part, files, state.environment.codec)
        return TemporaryPart(path, await state.environment.workers.run("verify part to attach", job))
    except ClickHouseError as problem:
        log.warning("%s: %s in detached/ is broken: %s", state.full_name, folder, problem)
        await state.store.detached.take_in(path, f"broken_{folder}")
        return None
    except (asyncio.CancelledError, OSError):
        await to_the_end(state.store.detached.take_in(path, folder))
        raise
