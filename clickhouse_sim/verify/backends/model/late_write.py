"""Lag in which one write is late and the others arrive. A replica that lacks everything can look consistent."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from clickhouse_sim.testing.replica_set import ReplicaSet
from clickhouse_sim.verify.backends.model.lag import STOP_REPLICATION, Copy, Lag
from clickhouse_sim.verify.history.schedule import Conditions
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.options import Options
from coordinator.api import CoordinationError
from replica.api.errors import ClickHouseError
from replica.protocol.log_entry import INSERT_TYPES, LogEntry
from replica.state.replicated import TableState

_FETCH_SECONDS = 10.0
_POLL_SECONDS = 0.002


class LateWrite(Lag):
    """Later inserts overtake a late insert. Any other change of its table waits behind the late write."""

    def __init__(self, replicas: ReplicaSet, conditions: Conditions, options: Options) -> None:
        super().__init__(replicas, conditions.staleness, options.outage_attempts, options.outage_seconds)
        self._number = conditions.late_write
        self._held: dict[Copy, tuple[list[Statement], set[str]]] = {}  # the late writes and their queue entries
        self._overtaking: dict[Copy, list[LogEntry]] = {}
        self._delivery = asyncio.Lock()

    def holds_entry(self, copy: Copy, entry: LogEntry) -> bool:
        if copy in self._overtaking:
            return entry not in self._overtaking[copy]
        return super().holds_entry(copy, entry)

    async def starting(self, statement: Statement) -> None:
        if self.is_visible:
            async with self._delivery:
                await asyncio.gather(*map(self._deliver, list(self._missing)))
        await super().starting(statement)

    async def _deliver(self, copy: Copy) -> None:
        missing = list(self._missing[copy])
        if not all(write.ended for write in missing):
            return
        if all(write.write_number != self._number for write in missing):
            await self._catch_up(copy)
        elif all(write.is_insert for write in missing):
            for table in self._replicated(copy):
                with suppress(TimeoutError, ClickHouseError, CoordinationError):
                    await self._replicas.host(copy[0]).call(self._overtake(copy, table, missing))

    async def _overtake(self, copy: Copy, table: TableState, missing: list[Statement]) -> None:
        """Fetch the parts that were inserted since the first call, which follows the late write."""
        if any(map(table.blockers.is_stopped, STOP_REPLICATION)):
            return
        await table.puller().pull()
        inserts = {queued.znode_name: queued.entry for queued in table.queue if queued.entry.type in INSERT_TYPES}
        late, held = self._held.setdefault(copy, (missing, set(inserts)))
        names = inserts.keys() - held
        self._overtaking[copy] = [inserts[name] for name in names]
        try:
            with self._opened(copy):
                async with asyncio.timeout(_FETCH_SECONDS):
                    while any(name in table.queue for name in names):
                        await asyncio.sleep(_POLL_SECONDS)
        finally:
            del self._overtaking[copy]
            table.queue_changed.set()
        self._missing[copy] = [write for write in self._missing[copy] if write in late or write not in missing]
