"""Drains a table's queue: selects what can run, gives it a slot of its pool, runs it, removes what is done.

ClickHouse: StorageReplicatedMergeTree.cpp, `scheduleDataProcessingJob` and `processQueueEntry`;
ReplicatedMergeTreeQueue.cpp, `removeProcessedEntry`.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import nullcontext

from coordinator.api import CoordinationError, NoNode, SessionLost
from replica.api.causes import CAUSES
from replica.api.commands import Action
from replica.api.errors import Aborted, ClickHouseError, PartIsTemporarilyLocked
from replica.api.fault_points import Point
from replica.protocol.log_entry import INSERT_TYPES, MERGE_TYPES
from replica.replication.keeper.session import ServerSession
from replica.replication.log.alter_sequence import why_out_of_sequence
from replica.replication.operations.execute import execute
from replica.replication.operations.merge_parts import becomes_fetch
from replica.replication.operations.not_done import NotDone
from replica.replication.scheduling.merge_limits import max_bytes_to_merge, max_bytes_to_mutate
from replica.replication.scheduling.pools import NoFreeSlot, Slot
from replica.replication.scheduling.postponement import Postponement, Wait
from replica.replication.scheduling.queue import LONGEST_PAUSE_SECONDS, QueuedEntry
from replica.replication.scheduling.selection import NO_COMMON_SLOT, Limits, backoff_ms, seconds_to_wait, select
from replica.replication.state.replicated import TableState, insert_time_operations
from replica.storage.runtime.environment import drawn_factor

log = logging.getLogger(__name__)

_PASSING = (Aborted, PartIsTemporarilyLocked)
"""With these a merge has not failed: they are not shown, and do not make it wait longer."""


class Executor:
    """The executor of one table under one session."""

    def __init__(self, state: TableState, session: ServerSession) -> None:
        self._state = state
        self._session = session
        self._pools = state.server.pools

    async def run(self) -> None:
        """Run entries until cancelled; what is running then is cancelled with it."""
        async with asyncio.TaskGroup() as running:
            while True:
                await self._state.reach(Point.BEFORE_QUEUE)
                self._state.queue_changed.clear()
                looked_at = self._state.now()
                refused: set[str] = set()
                while (queued := self._select()) is not None:
                    if queued.znode_name in refused:
                        break  # refused ones stand at the tail: all others have had their turn
                    if not self._start(queued, running):
                        refused.add(queued.znode_name)
                await self._wait_for_change(looked_at)

    def _select(self) -> QueuedEntry | None:
        if self._state.blockers.is_stopped(Action.REPLICATION_QUEUES):
            return None
        if all(each.currently_executing for each in self._state.queue):
            return None
        return select(self._state.queue, self._state.now(), self._limits())

    def _start(self, queued: QueuedEntry, running: asyncio.TaskGroup) -> bool:
        """Begin an attempt; it counts as a try even when the pool has no slot for it."""
        self._state.queue.start(queued, self._state.now())
        pool = self._pools.fetches if self._is_fetch(queued) else self._pools.of(queued.entry.type)
        if pool.try_start():
            queued.slot = slot = Slot(pool)
            # Not at the end of the attempt itself: one that is cancelled before its first step has no end.
            running.create_task(self._run_entry(queued)).add_done_callback(lambda _: slot.give_back())
            return True
        self._state.queue.finish_attempt(queued)
        if pool is self._pools.common:
            self._state.queue.order.hold(queued, NO_COMMON_SLOT)
        return False

    def _is_fetch(self, queued: QueuedEntry) -> bool:
        """Whether the entry would download a part now: slots are counted by what is done, not by what is wanted."""
        kind = queued.entry.type
        return kind in INSERT_TYPES or (kind in MERGE_TYPES and becomes_fetch(self._state, queued))

    def _why_not_yet(self, queued: QueuedEntry) -> Postponement | None:
        state = self._state
        if state.environment.fault_points.holds(state.znodes.table.root, queued.entry):
            text = f"Not executing log entry {queued.znode_name} because of injected replication lag."
            return Postponement(Wait.INJECTED_LAG, None, text)
        return why_out_of_sequence(state, queued)

    def _limits(self) -> Limits:
        settings, merges = self._state.structure.settings, self._pools.merges_mutations
        return Limits(
            is_fetch=self._is_fetch,
            why_out_of_sequence=self._why_not_yet,
            fetches_executing=self._pools.fetches.running,
            max_fetches=self._pools.fetches.capacity,
            common_pool_is_full=self._pools.common.running >= self._pools.common.capacity,
            fetches_throttled=self._state.fetch_throttler.is_throttling,
            fetches_blocked=self._state.blockers.is_stopped(Action.FETCHES),
            merges_blocked=self._state.blockers.is_stopped(Action.MERGES),
            ttl_merges_blocked=self._state.blockers.is_stopped(Action.TTL_MERGES),
            part_bytes=self._state.store.bytes_on_disk(),
            max_source_parts_bytes_for_merge=max_bytes_to_merge(merges.running, merges.capacity, settings),
            max_source_part_bytes_for_mutation=max_bytes_to_mutate(merges.running, merges.capacity, settings),
            max_bytes_to_merge_at_max_space_in_pool=settings.max_bytes_to_merge_at_max_space_in_pool,
            max_postpone_time_for_failed_replicated_fetches_ms=settings.max_postpone_time_for_failed_replicated_fetches_ms,
            max_postpone_time_for_failed_replicated_merges_ms=settings.max_postpone_time_for_failed_replicated_merges_ms,
            max_postpone_time_for_failed_mutations_ms=settings.max_postpone_time_for_failed_mutations_ms,
            max_postpone_time_for_failed_replicated_tasks_ms=settings.max_postpone_time_for_failed_replicated_tasks_ms,
        )

    async def _wait_for_change(self, looked_at: float) -> None:
        """Wait until the queue changes, a slot is freed, or the first failed entry may be tried again."""
        changed = self._state.queue_changed
        try:
            with self._pools.waking_when_free(changed) if self._state.queue else nullcontext():
                async with asyncio.timeout(self._shortest_wait(looked_at)):
                    await changed.wait()
        except TimeoutError:
            pass

    def _shortest_wait(self, looked_at: float) -> float | None:
        """Seconds until the first failed entry may be tried again; None if none waits for that.

        Counted from before the selection: a pause that has ended since may have been too long for that.
        """
        if self._state.blockers.is_stopped(Action.REPLICATION_QUEUES):
            return None
        order = self._state.queue.order
        waiting = [
            each
            for each in (*order.not_held(), *order.next_released())
            if (each.last_exception_time or each.paused_until) and not each.currently_executing
        ]
        if not waiting:
            return None
        limits = self._limits()
        waits = [seconds_to_wait(each, looked_at, limits) for each in waiting]
        return min((wait for wait in waits if wait > 0), default=None)

    async def _run_entry(self, queued: QueuedEntry) -> None:
        CAUSES.set((self._state.znodes.queue_entry(queued.znode_name),))
        queue = self._state.queue
        done = successful = False
        try:
            successful = await execute(self._state, self._session, queued)
            done = True
        except SessionLost:
            return  # the next session restarts everything
        except NoFreeSlot:
            pass  # the next selection says what it waits for
        except NotDone as end:
            log.info("%s: %s: %s", self._state.full_name, queued.znode_name, end)
            self._pause(queued)
        except (ClickHouseError, CoordinationError, OSError) as problem:
            log.info("%s: %s failed: %s", self._state.full_name, queued.znode_name, problem)
            if not (queued.entry.type in MERGE_TYPES and isinstance(problem, _PASSING)):
                queue.fail(queued, str(problem), self._state.now())
            self._pause(queued)
        except Exception as problem:
            # A bug in one operation must not stop the others. The loop's handler logs it, or fails a simulation.
            message = f"{self._state.full_name}: {queued.znode_name} failed"
            asyncio.get_running_loop().call_exception_handler({"message": message, "exception": problem})
            queue.fail(queued, f"{type(problem).__name__}: {problem}", self._state.now())
            self._pause(queued)
        finally:
            queue.finish_attempt(queued)
        if done:
            await self._remove(queued, successful=successful)
        await self._state.note_progress()

    def _pause(self, queued: QueuedEntry) -> None:
        """Leave an entry alone for a moment if nothing else does: what did not end well is never tried hot.

        The pause is that of ClickHouse's BackgroundJobsAssignee after a job without success.
        """
        now = self._state.now()
        if not backoff_ms(queued, now, self._limits()):
            grown = min(LONGEST_PAUSE_SECONDS, 0.1 * 1.1 ** min(queued.num_tries, 100))
            drawn = drawn_factor(self._state.environment.chance, "pause before the next attempt", 0, 1)
            queued.paused_until = now + grown + drawn

    async def _remove(self, queued: QueuedEntry, *, successful: bool) -> None:
        """First from memory, then the znode; if that is lost, the entry comes back at the next load and is done."""
        if not self._state.queue.remove(queued, successful=successful):
            return
        try:
            await self._session.delete(self._state.znodes.queue_entry(queued.znode_name))
            if operations := insert_time_operations(self._state):
                await self._session.multi(operations)
        except NoNode:
            pass
        except CoordinationError as problem:
            log.info("%s: cannot remove %s: %s", self._state.full_name, queued.znode_name, problem)
