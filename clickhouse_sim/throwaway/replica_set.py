"""The coordinator and replicas of a throwaway cluster, and the choice of the one behind its URL.

Everything here runs on the cluster's event loop.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from clickhouse_sim.cluster.settings import LOOPBACK
from clickhouse_sim.endpoints.servers import LocalReplica
from clickhouse_sim.simulation.world.disk_image import DiskImage
from clickhouse_sim.sql.execute.ddl_statements import DispatchedStatements
from clickhouse_sim.sql.servers import Member, Replica
from clickhouse_sim.sql.session.context import network_profile
from clickhouse_sim.throwaway.connections import ConnectionBalancer
from clickhouse_sim.throwaway.lag import Lag
from clickhouse_sim.throwaway.replica_host import NO_TIMEOUT_SECONDS, ReplicaHost, ServerFactory, Shared
from clickhouse_sim.throwaway.stored_schema import StartupOnUse, StoredState
from coordinator.api import SessionLost
from coordinator.clients.local_service import LocalService
from replica.api.commands import Action, FlushAsyncInserts, ListFaults, ListTables, SyncMode, SyncReplica
from replica.api.errors import (
    BadArguments,
    ClickHouseError,
    KeeperException,
    TableIsReadOnly,
    TimeoutExceeded,
    Unfinished,
)
from replica.api.fault_points import ConnectionDropped
from replica.api.rows import Scan
from replica.cluster.distributed.table import DistributedTable
from replica.definition.metadata.settings import ServerSettings
from replica.protocol.log_entry import MERGE_TYPES
from replica.protocol.macros import ConfiguredNames
from replica.protocol.topology import Topology
from replica.replication.background.attach import FORCE_FILE
from replica.replication.state.replicated import TableState
from replica.server.service.server import ServerConfig
from replica.storage.runtime.environment import Workers

_POLL_SECONDS = 0.005
_SEND_ATTEMPTS = 5  # more than the faults of one run


class ReplicaSet:
    """`primary` names the replica that the load balancer uses. With `restarts`, it first starts any that crashed.

    The replicas start on a copy of `stored`, or else on empty disks.
    """

    def __init__(
        self,
        names: Sequence[str],
        settings: ServerSettings,
        workers: Workers,
        make_server: ServerFactory,
        configured: ConfiguredNames | None = None,
        topology: Topology | None = None,
        stored: StoredState | None = None,
        native_ports: Mapping[str, int] | None = None,
    ) -> None:
        self._native_ports = native_ports or {}
        self.names = names
        self.topology = topology or Topology.one_shard(names)
        self.primary = names[0]
        self.restarts = False
        self.before_request: Callable[[], Awaitable[None]] | None = None  # of a client, before it takes its query id
        # `heal` skips these. A request for one awaits its function, which takes it out.
        self.kept_down: dict[str, Callable[[], Awaitable[None]]] = {}
        self.hosts: list[ReplicaHost] = []  # the last of each name, and earlier ones with tasks or armed faults
        self._settings = settings
        self._configured = configured or ConfiguredNames()
        self._images = {name: stored.disks[name].copy() if stored else DiskImage() for name in names}
        service = LocalService(time.time, tick_seconds=NO_TIMEOUT_SECONDS / 4)
        if stored:
            service.processor.tree, service.processor.zxid = stored.znodes.copy(), stored.zxid
        startup = StartupOnUse(stored.tables if stored else set(), self._wait_until_started)
        self.lag = Lag(service, lambda: {name: host.server for name, host in self.running.items()})
        self._shared = Shared(service, workers, make_server, startup, self.lag, images=self._images)
        self.connections = ConnectionBalancer(self._has_armed_fault) if self.topology.configured.is_cloud else None
        self.running = self._shared.running

    def host(self, name: str | None = None) -> ReplicaHost:
        """Return a running replica; by default the primary, or the next one. Raises ConnectionDropped."""
        if name is None and self.primary not in self.running:
            self.fail_over()
        if (host := self.running.get(self._known(name or self.primary))) is None:
            raise ConnectionDropped(f"{name} is not running" if name else "No replica is running")
        return host

    def native_address(self, name: str) -> str:
        return f"{LOOPBACK}:{port}" if (port := self._native_ports.get(name)) else ""

    def fail_over(self) -> None:
        self.primary = next(iter(self._rotation()), self.primary)

    def _rotation(self) -> list[str]:
        """Return the running replicas, beginning after the primary."""
        position = self.names.index(self.primary) + 1
        return [name for name in (*self.names[position:], *self.names[:position]) if name in self.running]

    def _has_armed_fault(self, name: str) -> bool:
        return self.running[name].injector.is_armed

    def begin_lag(self, name: str | None, table: str, seconds: float) -> None:
        """Let a running replica lag or, by default, all but the primary. Raises as `host` and `Lag.begin`."""
        chosen = self.host(name).name
        names = [chosen] if name else [each for each in self.names if each != chosen]
        if not names:
            raise BadArguments(f"lag needs a replica other than {chosen}. Start the cluster with more replicas")
        self.lag.begin(names, table, seconds)

    def clear_faults(self) -> None:
        self.lag.end()
        for host in self.hosts:
            host.injector.execute(ListFaults(clear=True))

    @property
    def has_coordinator(self) -> bool:
        return self._shared.service.is_running

    def kill_coordinator(self) -> None:
        """The network has no latency, so the replicas notice before any later request."""
        self._shared.service.kill()

    async def start_coordinator(self) -> None:
        """Return when the tables of the running replicas are writable."""
        self._shared.service.start()
        for host in list(self.running.values()):
            await self._wait_until_writable(host)

    async def route(self, name: str | None, client: object = None) -> ReplicaHost:
        """Return the replica for a request, once it is ready. See `ConnectionBalancer` for `client`."""
        if bring_back := self.kept_down.get(name or self.primary):
            await bring_back()
        if self.restarts:
            await self.heal()
        if self.connections and self.running and name is None and client is not None:
            self.primary = self.connections.server_for(client, self._rotation())
        host = self.host(name)
        if not host.server.started.is_set():
            await host.call(host.server.started.wait())
        return host

    async def start(self, name: str) -> None:
        """Start a replica unless it runs. Wait until its tables are writable; without a coordinator, readable."""
        if self._known(name) not in self.running:
            if any(each.name == name for each in self.hosts):
                # In a tiny table, one uncommitted part exceeds replicated_max_ratio_of_wrong_parts.
                self._images[name].make_folder(FORCE_FILE.rpartition("/")[0])
                self._images[name].write(FORCE_FILE, b"")
            shard = self.topology.shard_of(name)
            config = ServerConfig(
                name, shard, settings=self._settings, names=self._configured, topology=lambda: self.topology
            )
            # An ended server holds all its parts, so to keep each would take quadratic memory in a sweep of kills.
            self.hosts = [old for old in self.hosts if old.name != name or old.tasks or old.pending_faults()]
            self.hosts.append(host := ReplicaHost(self._shared, config, self._images[name]))
            profile = network_profile(self._settings.clickhouse_version, self.topology.configured)
            host.server.ddl_queue.start(DispatchedStatements(HostServers(self, host), profile))
        await self._wait_until_writable(self.running[name])

    async def _wait_until_writable(self, host: ReplicaHost) -> None:
        while not host.server.is_writable and self.running.get(host.name) is host:
            if host.running.done():
                host.running.result()
            if not self.has_coordinator and host.server.started.is_set():
                return
            await asyncio.sleep(_POLL_SECONDS)

    async def heal(self) -> None:
        await asyncio.gather(*(self.start(name) for name in self.names if name not in self.kept_down))

    async def _wait_until_started(self) -> None:
        for host in list(self.running.values()):
            with suppress(ConnectionDropped):
                await host.call(host.server.wait_for_stored_tables())

    async def store(self) -> StoredState | None:
        """Stop all replicas and return their state, or None if it would lack rows that are in memory."""
        await self._shared.startup.need(None)
        await self.flush()
        await self.drain()
        hosts = list(self.running.values())
        states = [each.state for host in hosts for each in host.server.started_replicas()]
        tables = {each.znodes.table.root for each in states}
        tables -= {each.znodes.table.root for each in states if each.store.parts()}  # they load these at their start
        in_memory = [await _has_rows_in_memory(host) for host in hosts]
        await self.close()
        if any(in_memory):
            return None
        processor = self._shared.service.processor
        return StoredState(self._images, processor.tree, processor.zxid, tables)

    async def flush(self) -> None:
        """Flush the asynchronous inserts, and the send queues that are not stopped and can reach their shard.

        A fault may kill a replica meanwhile.
        """
        failures = 0
        while True:  # rows that one server sends may be queued again on the next
            for host in list(self.running.values()):
                with suppress(ConnectionDropped):
                    await host.call(host.server.execute(FlushAsyncInserts()))
            queues = [(host, table) for host, table in self._sending() if table.sends_allowed.is_set()]
            if not queues or failures >= _SEND_ATTEMPTS * len(queues):
                return
            for host, table in queues:
                try:
                    await host.call(table.flush())
                except ClickHouseError:
                    failures += 1

    def _sending(self) -> list[tuple[ReplicaHost, DistributedTable]]:
        """Return the Distributed tables of running replicas that have queued files."""
        tables = ((host, table) for host in self.running.values() for table in host.server.views.distributed.values())
        return [(host, table) for host, table in tables if any(each.folder.pending for each in table.queues.values())]

    async def _finish_sends(self) -> None:
        """Raises Unfinished if rows stay in a send queue."""
        if self._sending():
            await self.flush()
        for host, table in self._sending():
            errors = (each.last_exception for each in table.queues.values() if each.last_exception)
            reason = next(errors, "more rows keep arriving") if table.sends_allowed.is_set() else "sends are stopped"
            raise Unfinished(f"Rows of {table.full_name} are still queued on {host.name}: {reason}")

    async def catch_up_with_ddl(self, names: Sequence[str], seconds: float | None = None) -> None:
        """Wait until those of these replicas that run have executed the DDL queue and the logs of their databases."""
        for host in filter(None, map(self.running.get, names)):
            with suppress(ConnectionDropped):
                await host.call(host.server.ddl_queue.catch_up(seconds))
                for worker in list(host.server.replicated_databases.values()):
                    with suppress(TimeoutExceeded):
                        await host.call(worker.sync(seconds))

    async def sync(self) -> None:
        """Wait until every running replica has the parts in the log, after the send queues. Raises Unfinished."""
        await self._finish_sends()
        for host in list(self.running.values()):
            while any(each.znodes for each in host.server.views.failed.values()):  # loading is retried
                await host.call(asyncio.sleep(_POLL_SECONDS))
            for table in host.server.started_replicas():
                command = SyncReplica(table.state.database, table.state.name, SyncMode.LIGHTWEIGHT)
                while True:
                    with suppress(TableIsReadOnly, SessionLost, KeeperException):
                        await host.call(host.server.execute(command))
                        break
                    await asyncio.sleep(_POLL_SECONDS)

    async def drain(self) -> None:
        """Wait until the running replicas have executed the log and the mutations. Raises Unfinished."""
        await self.catch_up_with_ddl(self.names)
        await self.resolve_uncertain_parts()
        await self.sync()
        await self._finish_mutations()  # first, because a failing mutation never leaves the queue
        for host in list(self.running.values()):
            for table in host.server.started_replicas():
                state = host.server.replicated_table(table.state.database, table.state.name).state
                await host.call(_finish_queue(state))

    async def resolve_uncertain_parts(self) -> None:
        """Check the parts whose commit has an unknown outcome now, and not after five minutes."""
        for host in list(self.running.values()):
            for table in list(host.server.stored_tables()):
                if isinstance(table, TableState) and table.parts_to_check.uncertain:
                    with suppress(ConnectionDropped):
                        await host.call(table.resolve_uncertain_parts())

    async def _finish_mutations(self) -> None:
        """Wait until the running replicas have applied all mutations. Call after `sync`. Raises Unfinished."""
        for host in list(self.running.values()):
            await host.call(_finish_mutations(host))

    async def tables(self, host: ReplicaHost) -> list[dict[str, Any]]:
        """Return `database`, `name` and `engine` of each table and view."""
        return [each for each in await host.server.execute(ListTables()) if each["database"] != "system"]

    async def close(self) -> None:
        for host in self.hosts:
            host.kill()
        while tasks := [task for host in self.hosts for task in host.tasks]:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks, timeout=_POLL_SECONDS)
        self._shared.service.close()

    def _known(self, name: str) -> str:
        if name not in self.names:
            raise BadArguments(f"There is no replica {name!r}: use one of {', '.join(self.names)}")
        return name


@dataclass(frozen=True, slots=True)
class HostServers:
    """The cluster as the dispatcher sees it from one replica. See `Servers`."""

    replicas: ReplicaSet
    host: ReplicaHost

    def local(self) -> Member:
        return Member(self.host.name, f"{LOOPBACK}:0", self.replicas.topology.shard_of(self.host.name))

    def members(self) -> Sequence[Member]:
        running, topology = self.replicas.running, self.replicas.topology
        native = self.replicas.native_address
        return [
            Member(name, f"{LOOPBACK}:0" if name in running else "", topology.shard_of(name), partial(native, name))
            for name in self.replicas.names
        ]

    def connect(self, member: Member) -> AbstractContextManager[Replica]:
        host = self.host if member.name == self.host.name else self.replicas.host(member.name)
        return nullcontext(LocalReplica(host.server, host.on_loop))


async def _has_rows_in_memory(host: ReplicaHost) -> bool:
    dictionaries = await host.call(host.server.scan(Scan("system", "dictionaries", ["status"])))
    if any(status != "NOT_LOADED" for status in dictionaries["status"].to_pylist()):
        return True
    tables = await host.call(host.server.scan(Scan("system", "tables", ["engine", "total_rows"])))
    return any(each["total_rows"] for each in tables.to_pylist() if each["engine"] in ("Memory", "Join", "Set"))


async def _finish_mutations(host: ReplicaHost) -> None:
    while pending := [
        (table, each) for table in host.server.stored_tables() for each in table.mutations.unfinished()
    ]:
        for table, mutation in pending:
            if failure := table.failure_of(mutation):
                raise Unfinished(f"A mutation fails on {host.name}: {failure.reason}")
        await asyncio.sleep(_POLL_SECONDS)


async def _finish_queue(state: TableState) -> None:
    """Wait for the entries that are queued now. Unlike SYSTEM SYNC REPLICA, skip merges if they are stopped."""
    is_stopped = any(map(state.blockers.is_stopped, (Action.MERGES, Action.TTL_MERGES)))
    names = [each.znode_name for each in state.queue if not (is_stopped and each.entry.type in MERGE_TYPES)]
    while state.is_readonly or any(name in state.queue for name in names):  # a new session reloads the queue
        await asyncio.sleep(_POLL_SECONDS)
