"""Takes pictures of a cluster, and reports the events at its servers and its coordinator."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

from clickhouse_sim.simulation.frames.frame import (
    Fault,
    Fetch,
    Picture,
    Replica,
    Request,
    Znodes,
)
from clickhouse_sim.simulation.frames.replicas import (
    ReplicaWatcher,
    read_parts,
    read_pools,
    read_registered_parts,
    read_virtual_parts,
)
from clickhouse_sim.simulation.frames.requests import RequestWatcher
from clickhouse_sim.simulation.frames.sentences import expired, opened
from clickhouse_sim.simulation.frames.znodes import read_znodes
from clickhouse_sim.simulation.world.events import Event
from clickhouse_sim.simulation.world.world import World
from coordinator.clients.delivery import Message
from coordinator.clients.local_service import Exchange
from replica.api.commands import Action
from replica.protocol.znodes import ReplicaZnodes, TableZnodes
from replica.replication.state.replicated import TableState
from replica.replication.state.stored_table import StoredTable
from replica.server.service.server import Server


class Cluster(Protocol):
    """See `SimulatedCluster`."""

    world: World[Server]
    table: TableZnodes

    def shown_table(self, name: str) -> StoredTable | None: ...


class Camera:
    """Takes pictures of a cluster's shown table. `on_event` receives what its servers and its coordinator do."""

    def __init__(self, cluster: Cluster, on_event: Callable[[Event], None]) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._on_event = on_event
        self._requests = RequestWatcher(self._world.service, lambda path: TableZnodes(path) in self._windows)
        self._watchers: dict[str, ReplicaWatcher] = {}
        self._replicas: dict[str, ReplicaZnodes] = {}  # kept while a server is down
        self._windows: dict[TableZnodes, int | None] = {}
        self._owners: dict[int, str] = {}  # by session
        self._tables: tuple[Znodes, ...] = ()
        self._world.network.on_multi.append(self._travels)

    def watch(self, name: str) -> None:
        """Report what a server's last callback has changed."""
        table = self._cluster.shown_table(name)
        if isinstance(table, TableState):
            self._replicas[name] = table.znodes
        if table is not None:
            self._report(self._watcher(name).events(table))

    def turn(self) -> None:
        """The cluster shows another table from now on. What that has done so far makes no steps."""
        self._watchers.clear()
        self._replicas.clear()
        for name in self._world.running:
            if table := self._cluster.shown_table(name):
                list(self._watcher(name).events(table))
                if isinstance(table, TableState):
                    self._replicas[name] = table.znodes

    def notice_fault(self, name: str) -> None:
        """A fault has begun or ended at `name`, which may be the network."""
        if name not in self._world.running:
            self._watchers.pop(name, None)
        for watcher in self._watchers.values():
            watcher.forget_attempts()

    def hear(self, exchange: Exchange) -> None:
        session_id = exchange.session_id
        if exchange.what == "opened":
            self._owners[session_id] = exchange.client
            self._on_event(opened(exchange))
        elif exchange.what == "expired":
            self._requests.end_session(session_id)
            locks = [lock for table in self._tables for lock in table.locks.rows if lock.session == session_id]
            event = expired(self._owners.get(session_id, "a client"), session_id, locks)
            event.is_step = bool(locks) or event.who in self._world.images
            self._on_event(event)
        else:
            self._report(self._requests.hear(exchange))

    def _travels(self, message: Message, is_lost: bool) -> None:
        self._report(self._requests.travels(message, is_lost))

    def _report(self, events: Iterable[Event]) -> None:
        for event in events:
            self._on_event(event)

    def _watcher(self, name: str) -> ReplicaWatcher:
        if name not in self._watchers:
            self._watchers[name] = ReplicaWatcher(name)
        return self._watchers[name]

    def picture(self, faults: Callable[[str], Iterable[Fault]], waiting: Sequence[Request]) -> Picture:
        """`faults` returns those of a server that the world does not know of. `waiting` are the clients' requests."""
        tables = {name: self._cluster.shown_table(name) for name in self._world.running}
        tree = self._world.service.processor.tree
        for name in self._world.images:  # in a rehearsal, a replica may be down from the start
            if name not in self._replicas and tree.node((znodes := self._cluster.table.replica(name)).root):
                self._replicas[name] = znodes
        windows = {znodes.table: self._windows.get(znodes.table) for _, znodes in sorted(self._replicas.items())}
        servers = {znodes: name for name, znodes in self._replicas.items()}
        fetches = []
        for name, table in tables.items():
            if isinstance(table, TableState):
                windows[table.znodes.table] = table.structure.settings.replicated_deduplication_window
                for fetch in table.running.fetches:
                    source = servers.get(fetch.replica, fetch.replica.name)
                    is_blocked = source not in tables or source in self._world.network.cut_off_from(name)
                    fetches.append(Fetch(source, name, str(fetch.part), is_blocked))
        self._windows = windows
        self._tables = tuple(read_znodes(tree, table, self._owners, window) for table, window in windows.items())
        replicas = tuple(self._replica(name, tables.get(name), faults(name)) for name in self._world.images)
        abandoned = (
            Request(client, server, is_abandoned=True)
            for client, server in self._world.network.served_requests()
            if client not in self._world.images and server in tables and Request(client, server) not in waiting
        )
        return Picture(self._tables, replicas, self._requests.multis(), tuple(fetches), (*waiting, *abandoned))

    def _replica(self, name: str, table: StoredTable | None, more_faults: Iterable[Fault]) -> Replica:
        service = self._world.service
        sessions = [session_id for session_id in service.session_ids() if self._owners.get(session_id) == name]
        replicated = table if isinstance(table, TableState) else None
        faults = (*self._faults(name, table), *more_faults)
        replica = Replica(name, self._state(name, table), max(sessions, default=0), faults)
        if znodes := self._replicas.get(name):
            replica = replica._replace(queue=self._watcher(name).queue(service.processor.tree, znodes, replicated))
            if table is None:
                replica = replica._replace(parts=read_registered_parts(service.processor.tree, znodes))
        if table is not None:
            replica = replica._replace(pools=read_pools(table), parts=read_parts(table))
        if replicated is not None:
            replica = replica._replace(virtual_parts=read_virtual_parts(replicated))
        return replica

    def _state(self, name: str, table: StoredTable | None) -> str:
        if name not in self._world.running:
            return "down"
        if self._world.is_paused(name):
            return "paused"
        if table is None:
            return "no table" if self._world.life(name).server.started.is_set() else "starting"
        return "read-only" if isinstance(table, TableState) and table.is_readonly else "active"

    def _faults(self, name: str, table: StoredTable | None) -> list[Fault]:
        faults = [Fault("cut", other) for other in self._world.network.cut_off_from(name)]
        if self._world.network.will_lose_reply(name):
            faults.append(Fault("reply"))
        machine = self._world.machine_faults.get(name)
        if machine is not None and machine.fetch_seconds:
            faults.append(Fault("slow fetches", f"{machine.fetch_seconds:g}"))
        if machine is not None and machine.merge_seconds:
            faults.append(Fault("slow merges", f"{machine.merge_seconds:g}"))
        if table is not None:
            faults += [Fault("stopped", str(action)) for action in Action if table.blockers.is_stopped(action)]
        return faults
