"""MUTATE_PART: write the next version of a part, or fetch it (ClickHouse: MutateFromLogEntryTask.cpp)."""

from __future__ import annotations

from contextlib import suppress

from coordinator.api import NoNode
from replica.api.errors import Aborted
from replica.protocol.part_name import PartName
from replica.replication.keeper.session import ServerSession
from replica.replication.mutations.rewrite import mutated_image
from replica.replication.operations.commit_part import commit_part
from replica.replication.operations.merge_parts import make_or_fetch, result_of
from replica.replication.scheduling.queue import QueuedEntry
from replica.replication.state.replicated import TableState
from replica.storage.parts.file_names import MUTATION_PREFIX
from replica.storage.parts.part_store import StoredPart


async def mutate_part(state: TableState, session: ServerSession, queued: QueuedEntry) -> None:
    """Raises as `make_or_fetch` and `mutated_image`."""
    if await _needs_an_earlier_schema(state, session, queued):
        queued.becomes_fetch = True
    await make_or_fetch(state, session, queued, _mutate)


async def _needs_an_earlier_schema(state: TableState, session: ServerSession, queued: QueuedEntry) -> bool:
    """Whether a later ALTER may have changed the commands' meaning here, and another replica has the result."""
    result, version, table = result_of(queued.entry), state.definition.metadata_version, state.znodes.table
    overtaken = any(0 <= each.entry.alter_version <= version for each in state.mutations.pending_for(result))
    if not (overtaken or (version and queued.last_exception_time)):  # the ALTER's mutation may have been killed
        return False
    for replica in map(table.replica, await session.children(table.replicas)):
        with suppress(NoNode):
            if replica.name == state.znodes.name or (await session.get(replica.is_lost))[0] != b"0":
                continue
            has_result = any(PartName.parse(name).contains(result) for name in await session.children(replica.parts))
            if has_result and (overtaken or await session.exists(replica.is_active)):
                return True
    return False


async def _mutate(state: TableState, session: ServerSession, queued: QueuedEntry, sources: list[StoredPart]) -> None:
    entry, result, (source,) = queued.entry, result_of(queued.entry), sources
    with state.running.merge(result, sources) as running:
        running.image = await mutated_image(state, source, result, entry.create_time, entry.new_part_uuid)
        if queued.removed_by_other_entry:
            raise Aborted(f"Cancelled mutating parts: {result} is dropped")
        temporary = await state.store.write_temporary(MUTATION_PREFIX, running.image, source)
        await commit_part(state, session, temporary, result)
