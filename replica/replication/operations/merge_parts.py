"""MERGE_PARTS: make one sorted part of several, or fetch it when another replica has better cards.

ClickHouse: MergeFromLogEntryTask.cpp. Rules 2 and 8 of its preparation concern recompression and
zero-copy, which this model does not have.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from functools import partial

from replica.api.commands import Action
from replica.api.errors import Aborted, ChecksumDoesntMatch, LogicalError
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.part_name import PartName
from replica.replication.keeper.session import ServerSession
from replica.replication.operations.commit_part import commit_part
from replica.replication.operations.get_part import exact_source, get_part
from replica.replication.scheduling.queue import QueuedEntry
from replica.replication.state.replicated import TableState
from replica.storage.parts.file_names import MERGE_PREFIX
from replica.storage.parts.merged_part import MergeTask, merged_image
from replica.storage.parts.part_store import StoredPart

log = logging.getLogger(__name__)


async def merge_parts(state: TableState, session: ServerSession, queued: QueuedEntry) -> None:
    """Merge, or fetch the result. Raises as `make_or_fetch`."""
    await make_or_fetch(state, session, queued, _merge)


async def make_or_fetch(
    state: TableState,
    session: ServerSession,
    queued: QueuedEntry,
    make: Callable[[TableState, ServerSession, QueuedEntry, list[StoredPart]], Awaitable[None]],
) -> None:
    """Call `make` with the source parts, or fetch the result. Raises their errors.

    A fetch needs a slot of the fetch pool, and raises NoFreeSlot without one.
    """
    entry = queued.entry
    _check_sources(state, entry)
    sources = None if _is_to_fetch(state, queued) else _own_sources(state, entry)
    if sources is None or await _prefers_fetch(state, session, entry, sources):
        await _fetch(state, session, queued)
        return
    try:
        await make(state, session, queued, sources)
    except ChecksumDoesntMatch as problem:
        # The first replica that registered the part defines its content.
        log.warning(
            "%s: the merge into %s produced different data, fetching it: %s", state.full_name, entry.new_part, problem
        )
        await _fetch(state, session, queued)


def becomes_fetch(state: TableState, queued: QueuedEntry) -> bool:
    """Return whether local state alone shows that a merge will be fetched."""
    if state.store.active_containing(result_of(queued.entry)) is not None:
        return False  # there is nothing left to do
    return _is_to_fetch(state, queued) or _own_sources(state, queued.entry) is None


def _is_to_fetch(state: TableState, queued: QueuedEntry) -> bool:
    is_merge = queued.entry.type is EntryType.MERGE_PARTS
    return queued.becomes_fetch or (is_merge and bool(state.structure.settings.always_fetch_merged_part))


async def _fetch(state: TableState, session: ServerSession, queued: QueuedEntry) -> None:
    queued.becomes_fetch = True
    if queued.slot is not None:
        queued.slot.move_to(state.server.pools.fetches)
    queued.becomes_fetch = False  # after a failure, the next attempt decides again
    await get_part(state, session, queued)


def result_of(entry: LogEntry) -> PartName:
    """The part that a merge makes."""
    if entry.new_part is None:
        raise LogicalError(f"The merge of {entry.source_parts} has no result part")
    return entry.new_part


def _own_sources(state: TableState, entry: LogEntry) -> list[StoredPart] | None:
    """The source parts, if this replica has every one of them itself and active, and knows their schema."""
    sources = []
    for name in entry.source_parts:
        part = state.store.active_containing(name)
        if part is None or part.name != name:
            return None
        if part.metadata_version > state.structure.schema.version:
            return None
        sources.append(part)
    return sources


def _check_sources(state: TableState, entry: LogEntry) -> None:
    """Raises LogicalError when a source is part of something that the result is not part of."""
    for name in entry.source_parts:
        part = state.store.active_containing(name)
        if part is not None and part.name != name and not part.name.contains(result_of(entry)):
            raise LogicalError(f"Part {name} is covered by {part.name} but should be merged into {entry.new_part}")


async def _prefers_fetch(
    state: TableState, session: ServerSession, entry: LogEntry, sources: list[StoredPart]
) -> bool:
    settings = state.structure.settings
    is_old = entry.create_time + settings.prefer_fetch_merged_part_time_threshold <= state.now()
    is_large = sum(part.bytes_on_disk for part in sources) >= settings.prefer_fetch_merged_part_size_threshold
    return is_old and is_large and await exact_source(state, session, result_of(entry)) is not None


async def _merge(state: TableState, session: ServerSession, queued: QueuedEntry, sources: list[StoredPart]) -> None:
    entry = queued.entry
    with state.running.merge(result_of(entry), sources, entry.merge_type) as merge:
        with state.reading(*(part.name for part in sources)):
            files = [await state.store.files(part.name) for part in sources]
            ttl_time = state.ttl_time(entry.merge_type, entry.create_time)
            task = MergeTask(
                entry.source_parts,
                entry.deduplicate,
                entry.deduplicate_by_columns,
                entry.cleanup,
                ttl_time,
                state.is_wide(sources),
            )
            job = partial(merged_image, state.structure, state.environment.codec, task, files)
            workers = state.environment.merge_workers or state.environment.workers
            image = await workers.run(f"merge into {entry.new_part}", job)
            merge.image = image = image.with_uuid(entry.new_part_uuid)
        state.blockers.check(Action.MERGES)
        if queued.removed_by_other_entry:
            raise Aborted(f"Cancelled merging parts: {entry.new_part} is dropped")
        temporary = await state.store.write_temporary(MERGE_PREFIX, image)
        await commit_part(state, session, temporary, result_of(entry))
