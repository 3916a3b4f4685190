"""A cluster of real servers on simulated machines."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from itertools import chain, count
from types import MappingProxyType

from clickhouse_sim.simulation.harness.client import Answered, SimulatedClient, answer_with, cut_short, endpoint_of
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.world.disk import SimulatedDisk
from clickhouse_sim.simulation.world.disk_image import DiskImage
from clickhouse_sim.simulation.world.events import Kind
from clickhouse_sim.simulation.world.fault_state import ClientBehavior
from clickhouse_sim.simulation.world.gate import Gate
from clickhouse_sim.simulation.world.network import HEALTHY
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.simulation.world.world import World
from coordinator.api import Session
from coordinator.clients.delivery import Delivery, Message
from coordinator.clients.local_client import LocalCoordinator
from coordinator.clients.local_service import Observer, TransactionObserver
from replica.api.commands import CreateTable
from replica.api.errors import ChecksumDoesntMatch, CorruptedData
from replica.api.rows import Scan
from replica.definition.metadata.settings import ServerSettings
from replica.protocol.znodes import TableZnodes, sequence_number
from replica.replication.scheduling.queue import QueuedEntry
from replica.replication.state.replicated import TableState
from replica.replication.state.stored_table import StoredTable
from replica.server.service.catalog import Catalog
from replica.server.service.server import DEFAULT_DATABASE, SERVER_UUID_FILE, Server, ServerConfig
from replica.storage.parts.part_files import checked_header
from replica.storage.parts.part_store import PartState
from replica.storage.runtime.environment import Environment, PartFiles, QueryEngine
from replica.storage.runtime.fault_points import FaultPoints

DEFAULTS = ServerSettings()
NO_TARGETS: Mapping[str, TableZnodes] = MappingProxyType({})

CLIENT_DEADLINE_SECONDS = 60


class SimulatedCluster:
    """Replicas of one table, all of them started. Made inside a running `SimulatedLoop`.

    `targets`, by name, are the replicated tables behind the views on that table, which have to become quiet as well.
    """

    def __init__(
        self,
        tape: Tape,
        replicas: Sequence[str],
        table_name: str,
        table: TableZnodes,
        *,
        recording: Recording | None = None,
        listeners: Sequence[Observer] = (),
        follow: TransactionObserver | None = None,
        moved: Callable[[str, str, str], None] = lambda name, source, target: None,
        appended: Callable[[str, str], None] = lambda name, path: None,
        answered: Answered = lambda options, outcome: None,
        settings: ServerSettings = DEFAULTS,
        targets: Mapping[str, TableZnodes] = NO_TARGETS,
        query_engine: QueryEngine | None = None,
        fault_points: Callable[[str, Environment], FaultPoints] = lambda name, environment: FaultPoints(),
        database: str = DEFAULT_DATABASE,
    ) -> None:
        def make_server(name: str, environment: Environment) -> Server:
            environment = self.ports(name, replace(environment, fault_points=fault_points(name, environment)))
            return Server(environment, self.config(name))

        self.settings = settings
        if recording is not None:
            listeners = (*listeners, recording.hear)
        self.world: World[Server] = World(
            tape,
            replicas,
            make_server,
            listeners=listeners,
            follow=follow,
            moved=moved,
            appended=appended,
            query_engine=query_engine,
        )
        self.replicas = list(replicas)
        self._tape = tape
        self.client_behavior = ClientBehavior()
        self.table = table
        self.main_table = (database, table_name)
        self.tables = {(database, name): each for name, each in {table_name: table, **targets}.items()}
        self._is_watched = False
        self._recording = recording
        self._answered = answered
        if recording is not None:
            recording.attach(self.world.now, self.world.trace, self)
        self._machines = count(1)
        for name in replicas:
            _give_identity(self.world.images[name], next(self._machines))
        self.boot()

    def boot(self) -> None:
        """Start the replicas of a new cluster."""
        for name in self.replicas:
            self.start(name)

    def config(self, name: str) -> ServerConfig:
        """Return the configuration of a replica's server."""
        return ServerConfig(name, settings=self.settings)

    def ports(self, name: str, environment: Environment) -> Environment:
        """Return the ports that a replica's server gets."""
        return environment

    def start(self, name: str) -> None:
        """Start the server of a replica that is down."""
        life = self.world.start(name)
        answer = cut_short(answer_with(life.server, self._answered), self._tape, self.client_behavior)
        self.world.network.listen(endpoint_of(name), answer, life.gate)

    async def restart_with(self, name: str, table_settings: Mapping[str, str]) -> None:
        """Shut a server down gracefully, and start it with other settings in the definition of its table."""
        await self.world.stop(name)
        catalog = Catalog(SimulatedDisk(name, self.world.images[name], Gate(), self._tape, self.world.trace))
        for definition in await catalog.load():
            if isinstance(definition, CreateTable):
                await catalog.add(replace(definition, settings=dict(table_settings)))
        self.start(name)

    def replace_machine(self, name: str) -> None:
        """Destroy a machine with its disks, and start a new one of that name, which has no tables."""
        if name in self.world.running:
            self.world.crash(name, lose_unsynced=True)
        what = "is replaced by a new machine"
        self.world.trace.note(name, what, Kind.LOST_MACHINE)
        self.world.images[name] = DiskImage()
        _give_identity(self.world.images[name], next(self._machines))
        self.start(name)

    def is_safe(self, name: str, path: str) -> bool:
        """Return whether the replica's disk has a durable part with valid checksums at the path.

        True while the replica is down.
        """
        if name not in self.world.running:
            return True
        image = self.world.images[name]
        if not image.is_durable(path):
            return False
        files = tuple((each, image.read(f"{path}/{each}")) for each in image.names(path))
        try:
            checked_header(PartFiles(files), self.world.life(name).environment.codec)
        except (CorruptedData, ChecksumDoesntMatch):
            return False
        return True

    def server(self, name: str) -> Server:
        """The server of a replica that runs."""
        return self.world.life(name).server

    def client(self, name: str) -> SimulatedClient:
        """A client's machine."""
        return SimulatedClient(
            name, self.world.network, CLIENT_DEADLINE_SECONDS, self.client_behavior, self._recording
        )

    async def observer(self) -> Session:
        """A session outside of the network and its faults."""
        return await LocalCoordinator(self.world.service, _Instant(), "checker").connect()

    def shown_table(self, name: str) -> StoredTable | None:
        """Return the table of a running server that recordings follow: `main_table`, or else a replicated one."""
        tables = self.server(name).stored_tables()
        main = [table for table in tables if (table.database, table.name) == self.main_table]
        if self._is_watched:
            return next(iter(main), None)
        replicated = (table for table in (*main, *tables) if isinstance(table, TableState))
        return next(chain(replicated, main), None)

    def watch(self, name: tuple[str, str], znodes: TableZnodes) -> None:
        """Make recordings follow only this table from now on, even if no server has it yet."""
        self.main_table, self.table, self._is_watched = name, znodes, True
        if self._recording is not None and self._recording.recorder.camera is not None:
            self._recording.recorder.camera.turn()

    async def find_tables(self) -> None:
        """Make later waits cover the replicated tables that all running replicas have."""
        found = []
        for name in self.world.running:
            rows = (await self.server(name).scan(Scan("system", "tables"))).to_pylist()
            found.append({(row["database"], row["name"]) for row in rows if row["engine"].startswith("Replicated")})
        if found:
            server = self.server(self.world.running[0])
            self.tables = {
                each: server.replicated_table(*each).state.znodes.table for each in sorted(set.intersection(*found))
            }

    async def is_quiet(self, session: Session) -> bool:
        """Every replica is writable, has copied the whole log and has an empty queue, and no insert is open."""
        return await self.why_not_quiet(session) is None

    async def why_not_quiet(self, session: Session) -> str | None:
        """Describe the first piece of work that is still pending, or return None if the cluster `is_quiet`."""
        logs = {name: past(await session.children(table.log)) for name, table in self.tables.items()}
        for table_name, past_log in logs.items():
            if reason := await self._why_table_not_quiet(session, table_name, past_log):
                return reason
        for table_name, past_log in logs.items():
            if past(await session.children(self.tables[table_name].log)) != past_log:
                return f"the log of {table_name[1]} is still growing"
        return None

    async def _why_table_not_quiet(self, session: Session, table_name: tuple[str, str], past_log: int) -> str | None:
        table = self.tables[table_name]
        for name in self.replicas:
            if reason := await self.why_not_idle(session, name, table_name, table, past_log):
                return f"{name} {reason}"
        for partition in await session.children(table.block_numbers):
            if locks := await session.children(table.partition(partition)):
                return f"partition {partition} of {table_name[1]} has the locks {', '.join(locks[:5])}"
        return None

    async def why_not_idle(
        self, session: Session, name: str, table_name: tuple[str, str], table: TableZnodes, past_log: int
    ) -> str | None:
        """Return what one replica of a table still has to do, if anything."""
        if name not in self.world.running:
            return "is down"
        rows = (await self.server(name).scan(Scan("system", "replicas"))).to_pylist()
        state = next((row for row in rows if (row["database"], row["table"]) == table_name), None)
        if state is None:
            return f"has no table {table_name[1]}"
        if state["is_readonly"]:
            return f"is read-only: {state['zookeeper_exception']}"
        if state["log_pointer"] < past_log:
            why = state["last_queue_update_exception"]
            return f"has copied the log up to {state['log_pointer']} of {past_log}: {why}"
        if state["parts_to_check"]:
            return f"has {state['parts_to_check']} parts to check"
        if waiting := await session.children(table.replica(state["replica_name"]).queue):
            why = {
                each.znode_name: each.postpone_reason or each.last_exception for each in self._queue(name, table_name)
            }
            reasons = [f"{entry} {why.get(entry, 'is not in its memory')}" for entry in waiting]
            return f"has {len(waiting)} entries in its queue: {'; '.join(reasons[:3])}"
        if undecided := self._undecided_parts(name, table_name):
            return f"does not know yet whether these parts were committed: {', '.join(undecided[:5])}"
        return None

    def _queue(self, name: str, table_name: tuple[str, str]) -> list[QueuedEntry]:
        return list(self.server(name).replicated_table(*table_name).state.queue)

    def _undecided_parts(self, name: str, table_name: tuple[str, str]) -> list[str]:
        parts = self.server(name).replicated_table(*table_name).state.store.parts()
        return [str(part.name) for part in parts if part.state is PartState.PRE_ACTIVE]


def past(log_names: Sequence[str]) -> int:
    """The number that the next log entry will have."""
    return sequence_number(log_names[-1]) + 1 if log_names else 0


def _give_identity(image: DiskImage, number: int) -> None:
    """Write the server's UUID. Drawn ones would all be equal on a blank tape, as in a scenario."""
    image.write(SERVER_UUID_FILE, str(uuid.UUID(int=number, version=4)).encode())
    image.fsync(SERVER_UUID_FILE)
    image.fsync_folder("")


class _Instant(Delivery):
    """An observer's fault-free connection to the coordinator."""

    def delay(self, message: Message) -> float | None:
        return HEALTHY.quickest_seconds
