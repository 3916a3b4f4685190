"""Decides which parts become one, and writes that into the log for all replicas.

Leaders are not elected. What keeps two of them from assigning overlapping merges is the version of the log znode:
it is read by the pull that the decision rests on, and checked by the multi that writes the entry. ClickHouse:
StorageReplicatedMergeTree.cpp, `mergeSelectingTask`, `createLogEntryToMergeParts`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from enum import Enum
from itertools import islice

from coordinator.api import (
    BadVersion,
    CoordinationError,
    Create,
    MultiFailed,
    NoNode,
    RequestTooLarge,
    SessionLost,
    Set,
)
from replica.api.commands import Action, SyncMode
from replica.api.commands.tables import ALREADY_MERGED
from replica.api.errors import ClickHouseError, LogicalError, TimeoutExceeded
from replica.api.fault_points import Point
from replica.protocol.log_entry import MERGE_TYPES, EntryType, LogEntry, MergeType
from replica.protocol.part_name import PartName
from replica.protocol.znodes import sequence_number
from replica.replication.keeper.entry_znode import entry_bytes
from replica.replication.keeper.session import ServerSession
from replica.replication.log.log_puller import LogPuller
from replica.replication.log.sync import sync_replica
from replica.replication.merges.candidates import Choice, choices, pace_selection, parts_to_mutate
from replica.replication.merges.predicate import (
    ByPartition,
    KeeperMergePredicate,
    LocalMergePredicate,
    parse_block_number_locks,
)
from replica.replication.merges.search import MergeSearch
from replica.replication.merges.ttl_selector import background_choices, record_assignment
from replica.replication.mutations.loading import load_mutations, loading_mutations
from replica.replication.mutations.rewrite import next_version
from replica.replication.quorum.confirm import sequential_quorum_part
from replica.replication.scheduling.merge_limits import max_bytes_to_merge
from replica.replication.state.optimize import Assigned, Optimize
from replica.replication.state.replicated import TableState
from replica.storage.runtime.environment import drawn_factor

log = logging.getLogger(__name__)

_FACTOR = 1.2
_OPTIMIZE_TRIES = 10
_FIRST_CANDIDATES = 8
_SKIPPED = "Skipped because another partition was not merged"


class Assignment(Enum):
    """How one look for a merge ended."""

    CREATED = "entry created"
    RETRY = "the log moved on: try again"
    NOTHING = "nothing to merge"
    LIMITED = "enough merges are queued"


class MergeAssigner:
    """The assigner of one table under one session."""

    def __init__(self, state: TableState, session: ServerSession, puller: LogPuller) -> None:
        self._state = state
        self._session = session
        self._puller = puller
        self._one_at_a_time = asyncio.Lock()
        self._search = MergeSearch(state, lambda: state.queue.virtual_parts)

    # --- by itself -------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Look for merges whenever parts appeared, and after a while, until the session is lost."""
        sleep_ms = 0.0
        while True:
            settings = self._state.structure.settings
            shortest, longest = settings.merge_selecting_sleep_ms, settings.max_merge_selecting_sleep_ms
            sleep_ms = max(sleep_ms, shortest)
            await self._state.reach(Point.BEFORE_ASSIGNMENT)
            self._state.parts_changed.clear()
            try:
                assignment = await self._look_for_merge()
            except SessionLost:
                return
            except LogicalError:
                raise
            except (ClickHouseError, CoordinationError) as problem:
                log.warning("%s: cannot assign a merge: %s", self._state.full_name, problem)
                assignment = Assignment.NOTHING
            if assignment is Assignment.CREATED:
                sleep_ms = max(shortest, sleep_ms / _FACTOR)
                continue
            sleep_ms *= {Assignment.RETRY: 1 / _FACTOR, Assignment.NOTHING: _FACTOR}.get(assignment, 1)
            sleep_ms *= drawn_factor(self._state.environment.chance, "merge selecting sleep", 1.0, 1.1)
            sleep_ms = min(max(sleep_ms, shortest), longest)
            await self._sleep(sleep_ms / 1000)

    async def _sleep(self, seconds: float) -> None:
        try:
            async with asyncio.timeout(seconds):
                await pace_selection(self._state, len(self._state.queue))
                await self._state.parts_changed.wait()
        except TimeoutError:
            pass

    async def _look_for_merge(self) -> Assignment:
        settings = self._state.structure.settings
        if self._state.blockers.is_stopped(Action.MERGES) or not settings.replicated_can_become_leader:
            return Assignment.NOTHING
        async with self._one_at_a_time:
            queued = self._state.queue.count(*MERGE_TYPES)
            if queued >= settings.max_replicated_merges_in_queue:
                return Assignment.LIMITED
            max_bytes = max_bytes_to_merge(queued, settings.max_replicated_merges_in_queue, settings)
            with_ttl = len(self._state.queue) - self._state.queue.count(MergeType.REGULAR)
            most = min(
                settings.max_replicated_merges_with_ttl_in_queue, settings.max_number_of_merges_with_ttl_in_pool
            )
            for merge_type, choose in background_choices(self._state, self._search, max_bytes, most - with_ttl):
                assignment, result = await self._assign(choose, Optimize(merge_type=merge_type))
                if isinstance(result, Assigned) and result.new_part:
                    record_assignment(self._state, merge_type, result.new_part)
                if assignment is not Assignment.NOTHING:
                    return assignment
            return await self._assign_mutation()

    async def _assign_mutation(self, most: int = _FIRST_CANDIDATES) -> Assignment:
        """Assign the first part that needs a mutation. Look beyond the first `most` only if none of them is free."""
        state = self._state
        queued = state.queue.count(EntryType.MUTATE_PART)
        if queued >= state.structure.settings.max_replicated_mutations_in_queue:
            return Assignment.LIMITED
        # No part gets ahead of an unfinished ALTER (`getDesiredMutationVersion`): entries that wait for it would fill
        # the queue, and its remaining parts would never be assigned.
        alters = [each for each in state.mutations.unfinished() if each.entry.alter_version >= 0]
        candidates = list(islice(parts_to_mutate(state, self._local_predicate(), alters), most))
        if not candidates:
            return Assignment.NOTHING
        waiting = await sequential_quorum_part(self._session, state.znodes.table)
        log_version = await self._puller.pull()
        await load_mutations(state, self._session)
        pinned = await state.pinned_parts(self._session)
        predicate = replace(self._local_predicate(), pinned=pinned)
        for source in candidates:
            is_free = source != waiting and source in state.store.active and predicate.why_not_part(source) is None
            if is_free and (version := next_version(state, source)):
                result, alter_version = version
                entry = LogEntry(
                    type=EntryType.MUTATE_PART,
                    create_time=int(state.now()),
                    source_replica=state.znodes.name,
                    source_parts=(source,),
                    new_part=result,
                    new_part_uuid=state.new_part_uuid(),
                    alter_version=alter_version,
                )
                return (await self._append(entry, log_version))[0]
        return await self._assign_mutation(most * most) if len(candidates) == most else Assignment.NOTHING

    # --- because somebody asks -------------------------------------------------------------------------------

    async def optimize(self, asked: Optimize) -> list[Assigned]:
        """Assign what OPTIMIZE asks for; for each partition the part that will come, or why none does.

        Raises Aborted while merges or the pulling of the log are stopped, and CoordinationError.
        """
        self._state.check_leader("OPTIMIZE")
        self._state.blockers.check(Action.MERGES)
        await self._session.sync(self._state.znodes.table.log)  # include inserts just acknowledged on other replicas
        await self._puller.pull()
        assigned: list[Assigned] = []
        # ClickHouse stops at the first partition without a merge. Its order is a hash table's, usually descending.
        for partition, choose in reversed(choices(self._state, asked)):
            if all(each.new_part for each in assigned):
                assigned.append(await self._assign_one(partition, choose, asked))
            else:
                assigned.append(Assigned(partition, None, _SKIPPED))
        return assigned[::-1]

    async def _assign_one(self, partition_id: str, choose: Choice, asked: Optimize) -> Assigned:
        """If nothing can be selected, wait for the queue and select again (`StorageReplicatedMergeTree::optimize`).

        The queue may bring a part between two others, or finish a merge that holds some of the sources.
        """
        for tries_left in reversed(range(_OPTIMIZE_TRIES)):
            async with self._one_at_a_time:
                had_entries = len(self._state.queue) > 0
                assignment, outcome = await self._assign(choose, asked)
            if outcome == ALREADY_MERGED:
                break
            is_queue_busy = had_entries or len(self._state.queue) > 0
            if assignment is Assignment.NOTHING and is_queue_busy and tries_left:
                await self._wait_for_queue(asked)
            elif assignment is not Assignment.RETRY:
                break
        return outcome if isinstance(outcome, Assigned) else Assigned(partition_id, None, outcome)

    async def _wait_for_queue(self, asked: Optimize) -> None:
        seconds = asked.receive_timeout or self._state.server.settings.receive_timeout
        await self._state.reach(Point.BEFORE_OPTIMIZE_WAIT)
        with suppress(TimeoutExceeded):
            await sync_replica(self._state, SyncMode.DEFAULT, seconds / _OPTIMIZE_TRIES)

    # --- one assignment --------------------------------------------------------------------------------------

    async def _assign(self, choose: Choice, asked: Optimize) -> tuple[Assignment, Assigned | str]:
        """Choose by the queue alone; if there is something, choose again by what all replicas know, and write it."""
        candidates = choose(self._local_predicate())
        if not isinstance(candidates, str) and (pinned := await self._state.pinned_parts(self._session)):
            candidates = choose(replace(self._local_predicate(), pinned=pinned))  # perhaps in another partition
        if isinstance(candidates, str):
            return Assignment.NOTHING, candidates
        predicate, log_version = await self._keeper_predicate([candidates[0].name.partition_id])
        pinned = await self._state.pinned_parts(self._session)
        predicate = replace(predicate, mutation_numbers=self._local_predicate().mutation_numbers, pinned=pinned)
        chosen = choose(predicate)
        if isinstance(chosen, str):
            return Assignment.NOTHING, chosen
        return await self._write_entry([part.name for part in chosen], asked, log_version)

    def _local_predicate(self) -> LocalMergePredicate:
        return LocalMergePredicate(self._state.queue.virtual_parts, ByPartition(self._state.mutations.numbers))

    async def _keeper_predicate(self, partitions: list[str]) -> tuple[KeeperMergePredicate, int]:
        """The order of these steps is the proof that no block can be missed: see KeeperMergePredicate."""
        table = self._state.znodes.table
        previous = self._state.queue.virtual_parts.copy(partitions)
        waiting = await sequential_quorum_part(self._session, table)
        committing: dict[str, Sequence[int]] = {}
        for partition in partitions:
            try:
                names = await self._session.children(table.partition(partition))
            except NoNode:
                continue
            committing[partition] = parse_block_number_locks(names)
        # After the locks were listed: a mutation between two parts then either held its lock or has its znode.
        async with loading_mutations(self._state, self._session):
            log_version = await self._puller.pull()
        return KeeperMergePredicate(previous, committing, self._state.queue.virtual_parts, waiting), log_version

    async def _write_entry(
        self, sources: list[PartName], asked: Optimize, log_version: int
    ) -> tuple[Assignment, Assigned | str]:
        znodes = self._state.znodes
        entry = LogEntry(
            type=EntryType.MERGE_PARTS,
            create_time=int(self._state.now()),
            source_replica=znodes.name,
            source_parts=tuple(sources),
            new_part=PartName.merged(sources),
            new_part_uuid=self._state.new_part_uuid(),
            deduplicate=asked.deduplicate,
            deduplicate_by_columns=asked.deduplicate_by,
            cleanup=asked.cleanup,
            merge_type=asked.merge_type,
            part_type=self._state.logged_part_type([self._state.store[name] for name in sources]),
        )
        return await self._append(entry, log_version)

    async def _append(self, entry: LogEntry, log_version: int) -> tuple[Assignment, Assigned | str]:
        znodes, sources = self._state.znodes, entry.source_parts
        registered = await self._session.get_many([znodes.part(str(name)) for name in sources])
        if None in registered:
            return Assignment.RETRY, "a source part is no longer registered"
        create = Create(
            f"{znodes.table.log}/log-", entry_bytes(entry, self._state.structure.settings), sequential=True
        )
        # Counted twice, to leave every replica room to copy the entry to its queue.
        if self._session.spare_bytes([create, create]) < 0:
            raise RequestTooLarge(
                f"the log entry for a merge of {len(sources):,} parts is too large for keeper_max_request_size; "
                "run OPTIMIZE without FINAL first, or lower max_parts_to_merge_at_once"
            )
        try:
            results = await self._session.multi_checked([create, Set(znodes.table.log, b"", log_version)])
        except MultiFailed as failure:
            if isinstance(failure.error, BadVersion):
                return Assignment.RETRY, "the log changed"
            raise failure.error from failure
        assert entry.new_part is not None
        logged = sequence_number(str(results[0])), create.data.decode()
        return Assignment.CREATED, Assigned(entry.new_part.partition_id, entry.new_part, log_entry=logged)
