"""Select and execute the merges of a non-replicated table.

ClickHouse: StorageMergeTree.cpp, `selectPartsToMerge`, `merge`; MergePlainMergeTreeTask.cpp.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial

from replica.api.commands import Action
from replica.api.errors import Aborted, ClickHouseError
from replica.api.fault_points import Point
from replica.protocol.log_entry import MergeType
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet, ReadablePartSet
from replica.replication.merges.candidates import Choice, choices, pace_selection, parts_to_mutate
from replica.replication.merges.predicate import ByPartition, LocalMergePredicate
from replica.replication.merges.search import MergeSearch
from replica.replication.merges.ttl_selector import background_choices, record_assignment
from replica.replication.mutations.non_replicated import MutationBackoff, finish_local_mutations
from replica.replication.mutations.rewrite import mutated_image, next_version
from replica.replication.scheduling.merge_limits import max_bytes_to_merge, max_bytes_to_mutate
from replica.replication.scheduling.pools import Pool
from replica.replication.state.non_replicated import PlainState
from replica.replication.state.optimize import Assigned, Optimize
from replica.storage.parts.file_names import MERGE_PREFIX, MUTATION_PREFIX
from replica.storage.parts.merged_part import MergeTask, merged_image
from replica.storage.parts.part_store import PartState, StoredPart, TemporaryPart
from replica.storage.runtime.cancellation import to_the_end

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class _VirtualParts:
    """The active parts, with the results of running merges and mutations in place of their sources."""

    active: ReadablePartSet
    results: ReadablePartSet

    def containing(self, part: PartName) -> PartName | None:
        active = self.active.containing(part)
        return self.results.containing(active or part) or active

    def covered_by(self, part: PartName) -> list[PartName]:
        return list(PartSet([*self.active.covered_by(part), *self.results.covered_by(part)]))


class PlainMerges:
    """The merges of one table; no part is in two of them at once."""

    def __init__(self, state: PlainState) -> None:
        self._state = state
        self._results = PartSet()
        self._search = MergeSearch(state, lambda: self._results)
        self._with_ttl: set[PartName] = set()
        self._ended = asyncio.Event()
        self._failed = False
        self._mutation_backoff = MutationBackoff(state)

    # --- by itself -------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Merge what is worth it while the pool has slots: whenever something has changed, and after a while."""
        state, pool = self._state, self._state.server.pools.merges_mutations
        async with asyncio.TaskGroup() as merges:
            while True:
                await state.reach(Point.BEFORE_QUEUE)
                state.parts_changed.clear()
                while (found := self._worth_it(pool)) and pool.try_start():
                    self._begin(merges, pool, *found)
                self._begin_mutations(merges, pool)
                with pool.waking_when_free(state.parts_changed) if self._may_need_slot(pool) else nullcontext():
                    await self._sleep_until_changed()
                if self._failed:  # what cannot be merged now is not tried again at once
                    self._failed = False
                    await asyncio.sleep(self._sleep_seconds)

    def _may_need_slot(self, pool: Pool) -> bool:
        """Whether a freed slot can change the selection. Otherwise each merge would wake every table."""
        return bool(pool.running or self._state.mutations.unfinished())

    def _worth_it(self, pool: Pool) -> tuple[list[StoredPart], MergeType] | None:
        state = self._state
        if state.blockers.is_stopped(Action.MERGES):
            return None
        max_bytes = max_bytes_to_merge(pool.running, pool.capacity, state.structure.settings)
        left = state.structure.settings.max_number_of_merges_with_ttl_in_pool - len(self._with_ttl)
        for merge_type, choose in background_choices(state, self._search, max_bytes, left):
            if not isinstance(found := self._chosen(choose), str):
                return found, merge_type
        return None

    def _begin(self, merges: asyncio.TaskGroup, pool: Pool, sources: list[StoredPart], merge_type: MergeType) -> None:
        result = self._reserve(sources)
        record_assignment(self._state, merge_type, result)
        if merge_type is not MergeType.REGULAR:
            self._with_ttl.add(result)

        def end(_: asyncio.Task[None]) -> None:
            self._release(result)
            pool.finish()

        merges.create_task(self._merge_or_fail(sources, result, merge_type)).add_done_callback(end)

    async def _merge_or_fail(self, sources: list[StoredPart], result: PartName, merge_type: MergeType) -> None:
        try:
            await self._merge(sources, result, Optimize(merge_type=merge_type))
        except (ClickHouseError, OSError) as problem:
            log.warning("%s: cannot merge into %s: %s", self._state.full_name, result, problem)
            self._failed = True

    async def _sleep_until_changed(self) -> None:
        try:
            async with asyncio.timeout(self._sleep_seconds):
                await pace_selection(self._state)
                await self._state.parts_changed.wait()
        except TimeoutError:
            pass

    @property
    def _sleep_seconds(self) -> float:
        return self._state.structure.settings.merge_selecting_sleep_ms / 1000

    def _begin_mutations(self, tasks: asyncio.TaskGroup, pool: Pool) -> None:
        state = self._state
        finish_local_mutations(state)
        if not state.mutations.unfinished() or state.blockers.is_stopped(Action.MERGES):
            return

        def end(result: PartName, _: asyncio.Task[None]) -> None:
            self._release(result)
            pool.finish()

        for name in parts_to_mutate(state, self._predicate()):
            if max_bytes_to_mutate(pool.running, pool.capacity, state.structure.settings) == 0:
                return
            if (version := next_version(state, name)) and self._mutation_backoff.is_over(name, result := version[0]):
                if not pool.try_start():
                    return
                self._results.add(result)
                tasks.create_task(self._mutate(state.store[name], result)).add_done_callback(partial(end, result))

    async def _mutate(self, source: StoredPart, result: PartName) -> None:
        state = self._state
        try:
            with (
                self._mutation_backoff.attempt(source.name, result),
                state.running.merge(result, [source]) as running,
            ):
                running.image = await mutated_image(state, source, result, int(state.now()), state.new_part_uuid())
                temporary = await state.store.write_temporary(MUTATION_PREFIX, running.image, source)
                await to_the_end(self._commit(temporary, result, [source]))
        except (ClickHouseError, OSError) as problem:
            log.warning("%s: cannot mutate %s: %s", state.full_name, source.name, problem)

    # --- because somebody asks -------------------------------------------------------------------------------

    async def optimize(self, asked: Optimize) -> list[Assigned]:
        """Merge what OPTIMIZE asks for; for each partition the part that it is now, or why there is none.

        Raises Aborted when merges are stopped or the parts are dropped meanwhile, and what reading and writing raise.
        """
        self._state.blockers.check(Action.MERGES)
        return [await self._merge_one(partition, choose, asked) for partition, choose in choices(self._state, asked)]

    async def _merge_one(self, partition_id: str, choose: Choice, asked: Optimize) -> Assigned:
        if asked.final:
            await self._wait_for_merges_in(partition_id)
        sources = self._chosen(choose)
        if isinstance(sources, str):
            return Assigned(partition_id, None, sources)
        result = self._reserve(sources)
        try:
            await self._merge(sources, result, asked)
        finally:
            self._release(result)
        return Assigned(result.partition_id, result)

    async def _wait_for_merges_in(self, partition_id: str) -> None:
        while any(result.partition_id == partition_id for result in self._results):
            self._ended.clear()
            await self._ended.wait()

    # --- one merge -------------------------------------------------------------------------------------------

    def _predicate(self) -> LocalMergePredicate:
        parts = _VirtualParts(self._state.store.active, self._results)
        return LocalMergePredicate(parts, ByPartition(self._state.mutations.numbers))

    def _chosen(self, choose: Choice) -> list[StoredPart] | str:
        """Parts that are in no merge yet, and have none between them that is."""
        found = choose(self._predicate())
        return found if isinstance(found, str) else [self._state.store[part.name] for part in found]

    def _reserve(self, sources: Sequence[StoredPart]) -> PartName:
        """The name of what the parts become; they are in a merge until it is released."""
        result = PartName.merged([part.name for part in sources])
        self._results.add(result)
        return result

    def _release(self, result: PartName) -> None:
        self._results.remove(result)
        self._with_ttl.discard(result)
        self._ended.set()
        if self._state.mutations.unfinished() or self._state.structure.ttl_rules:
            self._state.parts_changed.set()

    async def _merge(self, sources: Sequence[StoredPart], result: PartName, asked: Optimize) -> None:
        state = self._state
        with state.running.merge(result, sources, asked.merge_type) as merge:
            files = [await state.store.files(part.name) for part in sources]
            ttl_time = state.ttl_time(asked.merge_type, int(state.now()))
            task = MergeTask(
                tuple(part.name for part in sources),
                asked.deduplicate,
                asked.deduplicate_by,
                asked.cleanup,
                ttl_time,
                state.is_wide(sources),
            )
            job = partial(merged_image, state.structure, state.environment.codec, task, files)
            workers = state.environment.merge_workers or state.environment.workers
            merge.image = image = (await workers.run(f"merge into {result}", job)).with_uuid(state.new_part_uuid())
            state.blockers.check(Action.MERGES)
            temporary = await state.store.write_temporary(MERGE_PREFIX, image)
            await to_the_end(self._commit(temporary, result, sources))

    async def _commit(self, temporary: TemporaryPart, result: PartName, sources: Sequence[StoredPart]) -> None:
        state = self._state
        async with state.committing:
            try:
                for part in sources:
                    if part.state is not PartState.ACTIVE:
                        raise Aborted(f"Part {part.name} was dropped while it was merged into {result}")
                merged = await state.store.publish(temporary, result, state.now())
            except (ClickHouseError, OSError):
                await state.store.discard(temporary)
                raise
            state.activate(merged)
