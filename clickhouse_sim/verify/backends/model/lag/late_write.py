"""Lag in which one write is late and the others arrive. A replica that lacks everything can look consistent."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import takewhile

from clickhouse_sim.throwaway.replica_set import ReplicaSet
from clickhouse_sim.verify.backends.model.lag.lag import STOP_REPLICATION, Copy, Lag
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.injection.lag import LagPolicy
from coordinator.api import CoordinationError
from replica.api.errors import ClickHouseError
from replica.protocol.log_entry import LogEntry
from replica.replication.state.replicated import TableState

_FETCH_SECONDS = 10.0
_POLL_SECONDS = 0.002


class LateWrite(Lag):
    """Inserts overtake the late write. Any other change of its table waits behind it."""

    def __init__(self, replicas: ReplicaSet, policy: LagPolicy, number: int) -> None:
        super().__init__(replicas, policy)
        self._number = number
        self._running: set[Statement] = set()
        self._overtaking: dict[Copy, list[LogEntry]] = {}
        self._delivery = asyncio.Lock()

    def holds_entry(self, copy: Copy, entry: LogEntry) -> bool:
        if copy in self._overtaking:
            return entry not in self._overtaking[copy]
        return super().holds_entry(copy, entry)

    async def starting(self, statement: Statement) -> None:
        if self.policy.is_visible:
            async with self._delivery:
                await asyncio.gather(*map(self._deliver, list(self._missing)))
                if not statement.is_read:
                    self._running.add(statement)
        await super().starting(statement)

    async def ended(self, statement: Statement) -> None:
        await super().ended(statement)
        self._running.discard(statement)

    def missing_on(self, server: str) -> int:
        return sum(self._lacks_late_write(copy) for copy in self._missing if copy[0] == server)

    def _is_late(self, write: Statement, copy: Copy) -> bool:
        return write.write_numbers.get(copy[1]) == self._number

    def _lacks_late_write(self, copy: Copy) -> bool:
        return any(self._is_late(write, copy) for write in self._missing[copy])

    async def _deliver(self, copy: Copy) -> None:
        missing = self._missing[copy]
        # Catching up opens the whole queue, which a late write that has yet to commit could pass too.
        if not (self._lacks_late_write(copy) or self._running):
            await self.catch_up_copy(copy)
            return
        # An insert before another change may have to wait for that change.
        inserts = takewhile(lambda write: write.is_insert, reversed(missing))
        if prompt := [insert for insert in inserts if insert.ended and not self._is_late(insert, copy)]:
            for table in self._replicated(copy):
                with suppress(TimeoutError, ClickHouseError, CoordinationError):
                    await self._replicas.host(copy[0]).call(self._fetch(copy, table, prompt))

    async def _fetch(self, copy: Copy, table: TableState, inserts: list[Statement]) -> None:
        """Execute only the queue entries of these inserts."""
        if any(map(table.blockers.is_stopped, STOP_REPLICATION)):
            return
        await table.puller().pull()
        parts = {
            part.part_name: insert
            for insert in inserts
            for attempt in insert.attempts
            for name, part in attempt.stored()
            if name == table.full_name
        }
        entries = {queued.znode_name: queued.entry for queued in table.queue if str(queued.entry.new_part) in parts}
        self._overtaking[copy] = list(entries.values())
        try:
            with self._opened(copy):
                async with asyncio.timeout(_FETCH_SECONDS):
                    while any(name in table.queue for name in entries):
                        await asyncio.sleep(_POLL_SECONDS)
        finally:
            del self._overtaking[copy]
            table.queue_changed.set()
        self._missing[copy] = [write for write in self._missing[copy] if write not in parts.values()]
