"""Decide when the send queues of Distributed tables work. Everything here runs on the cluster's event loop.

They never send in the background during a run, so that a schedule repeats. Without lag, they are flushed after each
statement. With lag, they wait until the program does.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress

from clickhouse_sim.throwaway.replica_host import ReplicaHost
from clickhouse_sim.throwaway.replica_set import ReplicaSet
from clickhouse_sim.verify.history.attempts import Attempt
from replica.api.errors import ClickHouseError
from replica.cluster.distributed.table import DistributedTable

_ROUNDS = 8  # more than the faults of one run, and than max_distributed_depth


class Sends:
    """`released` is set when the run has ended."""

    def __init__(self, replicas: ReplicaSet) -> None:
        self._replicas = replicas
        self.released = asyncio.Event()
        self._files: dict[tuple[str, str], Sequence[Attempt]] = {}
        self._flushing = asyncio.Lock()

    def queued(self, server: str, file: str, attempts: Sequence[Attempt]) -> None:
        self._files[server, file] = attempts

    def attempts_in(self, server: str, files: Iterable[str]) -> list[Attempt]:
        return list(dict.fromkeys(each for file in files for each in self._files.get((server, file), ())))

    def waiting_for(self, name: str) -> list[Attempt]:
        """Return the inserts whose rows are queued in this Distributed table, or for this local table."""
        return [
            attempt
            for host, table in self._tables()
            if name in (table.full_name, ".".join(table.target))
            for queue in table.queues.values()
            for attempt in self.attempts_in(host.name, map(queue.folder.file, queue.folder.pending))
        ]

    async def flush(self) -> None:
        """Send what the program has not stopped. A server that a fault kills meanwhile is restarted."""
        async with self._flushing:
            for _ in range(_ROUNDS if self._files else 0):
                await self._replicas.heal()
                if not (due := [(h, t) for h, t in self._tables() if t.pending_bytes and t.sends_allowed.is_set()]):
                    return
                for host, table in due:
                    with suppress(ClickHouseError):
                        await host.call(table.flush())

    async def make_room(self, table: DistributedTable) -> None:
        """Send the queues of a table that delays an insert (`bytes_to_delay_insert`)."""
        await self._replicas.heal()
        for host, found in self._tables():
            if found is table and table.sends_allowed.is_set():
                with suppress(ClickHouseError):
                    await host.call(table.flush())

    async def lose_unsynced(self, server: str) -> None:
        """Remove the queued files that a loss of power need not leave on the server's disk."""
        for table in list(self._replicas.host(server).server.views.distributed.values()):
            if not (table.engine.settings.fsync_after_insert and table.engine.settings.fsync_directories):
                for queue in list(table.queues.values()):
                    await queue.folder.remove(list(queue.folder.pending))

    async def unsent(self) -> str:
        """Describe the first queue that still has files, including broken ones."""
        for host, table in self._tables():
            for queue in table.queues.values():
                if queue.folder.pending or queue.folder.broken:
                    reason = queue.last_exception if table.sends_allowed.is_set() else "sends are stopped"
                    return f"{table.full_name} on {host.name}: {reason or 'a file is in broken/'}"
        return ""

    def _tables(self) -> list[tuple[ReplicaHost, DistributedTable]]:
        hosts = self._replicas.running.values()
        return [(host, table) for host in hosts for table in host.server.views.distributed.values()]
