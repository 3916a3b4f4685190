"""Keep a killed replica down until its session has expired. Runs on the cluster's event loop.

Meanwhile it counts as active, so a retry of its quorum insert is accepted, and waits for the part that only it has.
Once the session has expired, another replica marks that quorum as failed (StorageReplicatedMergeTree.cpp,
`executeFetch`). The replica returns as soon as the program needs it or that part, and no sooner.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from clickhouse_sim.throwaway.replica_host import ReplicaHost
from clickhouse_sim.throwaway.replica_set import ReplicaSet
from coordinator.api import CoordinationError
from replica.api.errors import ClickHouseError
from replica.replication.quorum.failure import give_up_quorum
from replica.replication.state.replicated import TableState


class Downtime:
    def __init__(self, replicas: ReplicaSet) -> None:
        self._replicas = replicas
        self._hosts: list[ReplicaHost] = []
        self._paths: set[str] = set()  # of the tables in which a quorum waits for one of them
        self._ending = asyncio.Lock()

    def begin(self, host: ReplicaHost, table: str) -> None:
        """Call right before the replica is killed in a quorum insert into that table."""
        host.keeps_sessions = True
        self._hosts.append(host)
        self._paths.update(state.znodes.table.root for state in _replicated(host) if state.full_name == table)
        self._replicas.kept_down[host.name] = self.end

    def blocks(self, server: str, path: str) -> bool:
        """Return True if that server's copy of a table cannot finish its queue before the end."""
        return server in self._replicas.kept_down or path in self._paths

    async def end(self) -> None:
        """Let the sessions expire and the quorums fail, and then start the replicas."""
        async with self._ending:
            if not self._hosts:
                return
            hosts, self._hosts = self._hosts, []
            for host in hosts:
                host.expire_sessions()
            for other in list(self._replicas.running.values()):
                for state in _replicated(other):
                    if state.znodes.table.root in self._paths:
                        with suppress(ClickHouseError, CoordinationError):
                            await other.call(_give_up_quorums(state))
            for host in hosts:
                del self._replicas.kept_down[host.name]
            if not self._hosts:
                self._paths.clear()
            await self._replicas.heal()


def _replicated(host: ReplicaHost) -> list[TableState]:
    return [table for table in host.server.stored_tables() if isinstance(table, TableState)]


async def _give_up_quorums(state: TableState) -> None:
    """Do what the fetches of a held queue would. A quorum whose part an active replica has is left alone."""
    await state.puller().pull()
    for entry in [queued.entry for queued in state.queue if queued.entry.quorum]:
        await give_up_quorum(state, state.writable_session(), entry)
