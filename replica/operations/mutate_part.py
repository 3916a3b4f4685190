"""MUTATE_PART: write the next version of a part, or fetch it (ClickHouse: MutateFromLogEntryTask.cpp)."""

from __future__ import annotations

from replica.api.errors import Aborted, NoSuchColumnInTable, UnknownIdentifier
from replica.keeper.session import ServerSession
from replica.mutations.rewrite import mutated_image
from replica.operations.commit_part import commit_part
from replica.operations.merge_parts import make_or_fetch, result_of
from replica.scheduling.queue import QueuedEntry
from replica.state.replicated import TableState
from replica.storage.file_names import MUTATION_PREFIX
from replica.storage.part_store import StoredPart


async def mutate_part(state: TableState, session: ServerSession, queued: QueuedEntry) -> None:
    """Raises as `make_or_fetch` and `mutated_image`."""
    try:
        await make_or_fetch(state, session, queued, _mutate)
    except (NoSuchColumnInTable, UnknownIdentifier):
        # A later ALTER has removed the column here. A replica that ran the entry earlier has the result.
        queued.becomes_fetch = True
        raise


async def _mutate(state: TableState, session: ServerSession, queued: QueuedEntry, sources: list[StoredPart]) -> None:
    result = result_of(queued.entry)
    with state.running.merge(result, sources) as running:
        running.image = await mutated_image(state, sources[0].name, result, queued.entry.create_time)
        if queued.removed_by_other_entry:
            raise Aborted(f"Cancelled mutating parts: {result} is dropped")
        await commit_part(state, session, await state.store.write_temporary(MUTATION_PREFIX, running.image), result)
