"""A simulated cluster with the znodes and table definitions of one Replicated database.

The tables are empty. One that has rows gets a marker file instead, which is moved or deleted with its directory.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from urllib.parse import unquote

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step
from clickhouse_sim.inspector.model.ddl import Database, DatabaseReplica
from clickhouse_sim.inspector.sources.discovery import is_below
from clickhouse_sim.inspector.sources.snapshot import Snapshot, child_of, parent_of
from clickhouse_sim.rehearsal.operations import operate
from clickhouse_sim.rehearsal.outcome import diagnose_cluster
from clickhouse_sim.rehearsal.statements import Identifiers, NotRehearsed
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.model.standard_table import TABLE
from clickhouse_sim.simulation.scenarios.sql import Link, start_ddl_workers
from clickhouse_sim.simulation.world.disk import SimulatedDisk
from clickhouse_sim.simulation.world.gate import Gate
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.sql.query.view_select import ViewEngine
from clickhouse_sim.sql.session.context import CLICKHOUSE
from clickhouse_sim.sql.session.session import Session
from clickhouse_sim.sql.statements.parse import parse_script
from clickhouse_sim.sql.statements.show.show import Question
from coordinator.core.tree import Node, Tree
from replica.api import commands
from replica.api.errors import CannotParseText
from replica.cluster.database.metadata import digest_of, metadata_text
from replica.cluster.database.worker import DatabaseWorker
from replica.cluster.database.znodes import DATABASE_MARK
from replica.cluster.ddl_queue.entry import DdlEntry
from replica.server.service.catalog import Catalog
from replica.server.service.server import ServerConfig
from replica.storage.parts.file_names import table_folder

_EMPTY = Tree().nodes()["/"]._replace(data=b"")
_OWN_ZNODES = ("log", "metadata", "replicas", "max_log_ptr", "logs_to_keep")
_MARKER = "rehearsed-rows"
_PATIENCE_SECONDS = 60  # the default ten retries before a recovery take less than half of it
_MOST_WAITS = 5
_REHEARSED = (
    commands.CreateDatabase
    | commands.DropDatabase
    | commands.SyncDatabaseReplica
    | commands.DropDatabaseReplica
    | commands.RestoreDatabaseReplica
    | commands.DropReplica
    | commands.SyncReplica
    | commands.RestartReplica
    | commands.Definition
    | commands.DropTable
    | commands.NameCommand
)


@dataclass(slots=True)
class Machine:
    """The server of a replica. `tables` has the metadata text of each, and is a guess unless `is_known`."""

    replica: DatabaseReplica
    definition: commands.CreateReplicatedDatabase
    tables: Mapping[str, str] = field(default_factory=dict)
    with_rows: list[str] = field(default_factory=list)
    is_known: bool = True
    has_lost_volume: bool = False

    @property
    def name(self) -> str:
        return re.sub(r"[^\w.-]", "_", self.replica.host)


@dataclass(frozen=True, slots=True)
class _Config(ServerConfig):
    """Unlike in a local cluster, {replica} need not be the server's name."""

    replica: str = ""

    @property
    def confirmed_macros(self) -> dict[str, str]:
        return {"shard": self.shard, "replica": self.replica}


class DatabaseStage(SimulatedCluster):
    """Made inside a running `SimulatedLoop`. Methods raise ClickHouseError, CoordinationError and NotRehearsed."""

    def __init__(self, snapshot: Snapshot, database: Database, machines: list[Machine], tape: Tape) -> None:
        self._snapshot, self._database = snapshot, database
        self.machines = {machine.name: machine for machine in machines}
        self._identifiers = Identifiers()
        self._sessions = {name: Session(CLICKHOUSE) for name in self.machines}
        super().__init__(tape, list(self.machines), "", TABLE, query_engine=ViewEngine())

    def boot(self) -> None:
        """The servers start in `load` or `replay`."""

    def config(self, name: str) -> ServerConfig:
        definition = self.machines[name].definition
        return _Config(name, definition.shard_name, replica=definition.replica_name)

    async def replay(self, machine: Machine) -> dict[str, str]:
        """Return the tables that the log gives a replica up to its log_ptr."""
        worker = await self._start_empty(machine)
        if not worker.is_active:
            await worker.register(await worker.host.share.sessions.live())
            await worker.wait_until(lambda: worker.is_active, _PATIENCE_SECONDS)
        for task in self._database.tasks:
            if task.query and "committed" in task.children and task.number <= (machine.replica.log_ptr or 0):
                entry = _entry(self._snapshot.nodes[f"{self._database.path}/log/{task.name}"].text)
                steps = (await worker.local.compile("", DdlEntry.from_bytes(entry))).commands
                if not isinstance(steps[0], commands.Mutate | commands.PartitionCommand):
                    request = commands.ReplicateDdl(worker.name, tuple(map(commands.to_json, steps)), task.query)
                    await self.server(machine.name).execute(request)
        return {name: metadata_text(table) for name, table in worker.local.tables().items()}

    async def load(self) -> None:
        """Create each server's tables, then restart the running ones on the znodes of the snapshot."""
        root = self._database.path
        values = {root: DATABASE_MARK}
        # The first replica of a table decides its structure.
        for machine in sorted(self.machines.values(), key=lambda machine: -(machine.replica.log_ptr or 0)):
            worker, replica = await self._start_empty(machine), machine.replica
            await worker.local.recover(machine.tables, 0)
            if replica in self._database.replicas and not replica.is_dropped:
                values[worker.znodes.replica] = worker.host_id.encode()
                if not replica.is_marked_lost:
                    values[worker.znodes.digest] = b"%d" % digest_of(worker.local.tables())
        await asyncio.sleep(_PATIENCE_SECONDS)
        for name, machine in self.machines.items():
            await self.world.stop(name)
            for table in machine.with_rows:
                self.world.images[name].make_folder(folder := table_folder(machine.definition.database, table))
                self.world.images[name].write(f"{folder}/{_MARKER}", table.encode())
        processor = self.world.service.processor
        kept = {
            path: node
            for path, node in processor.tree.nodes().items()
            if not any(is_below(path, child_of(root, name)) for name in _OWN_ZNODES)
        }
        processor.tree = Tree.from_nodes(kept | dict(self._znodes(values)))
        for name, machine in self.machines.items():
            if machine.has_lost_volume:
                self.replace_machine(name)
            elif machine.replica.is_running:
                self.start(name)

    async def _start_empty(self, machine: Machine) -> DatabaseWorker:
        name, world, identifiers = machine.name, self.world, self._identifiers
        await start_ddl_workers(
            world, lambda server: replace(self._link(server), is_worker=True), identifiers.new_uuid
        )
        catalog = Catalog(SimulatedDisk(name, world.images[name], Gate(), self._tape, world.trace))
        await catalog.add(replace(machine.definition, uuid=identifiers.new_uuid()))
        self.start(name)
        async with asyncio.timeout(_PATIENCE_SECONDS):
            await self.server(name).started.wait()
        worker = self.server(name).replicated_databases[machine.definition.database]
        await worker.wait_until(lambda: worker.is_active or worker.error, _PATIENCE_SECONDS)
        return worker

    def _znodes(self, values: Mapping[str, bytes]) -> Iterator[tuple[str, Node]]:
        """Ephemeral znodes are left to the simulated sessions."""
        database = self._database
        path = root = database.path
        while path != "/":
            yield path, _EMPTY._replace(data=values.get(path, b""))
            path = parent_of(path)
        last = max([database.max_log_ptr or 0, *(task.number for task in database.tasks)])
        yield f"{root}/counter", _EMPTY._replace(creates=last + 1)
        paths = [child_of(root, name) for name in _OWN_ZNODES]
        for path in paths:
            if (node := self._snapshot.nodes.get(path)) and not node.stat.ephemeral_owner:
                paths += (child_of(path, name) for name in node.children)
                data = _entry(node.text) if parent_of(path) == f"{root}/log" else node.data or b""
                yield path, _EMPTY._replace(data=values.get(path, data))

    def _link(self, name: str) -> Link:
        return Link(self, self.client("operator"), name, self._identifiers)

    async def execute(self, step: Step) -> None:
        if step.action is Action.SET_ZNODE:
            await operate(self, await self.observer(), step)
            return
        machine = next(machine for machine in self.machines.values() if machine.replica.host == step.replica)
        if step.action is not Action.SQL:
            await operate(self, await self.observer(), replace(step, replica=machine.name))
            await self.settle()
            return
        session = self._sessions[machine.name]
        for parsed in parse_script(step.value, session.context):
            if all(isinstance(command, Question) for command in parsed.steps):
                return
            if parsed.on_cluster or not all(isinstance(command, _REHEARSED) for command in parsed.steps):
                raise NotRehearsed("it needs the real rows, settings or cluster")
            for command in parsed.steps:
                is_by_path = (
                    isinstance(command, commands.DropDatabaseReplica)
                    and command.zookeeper_path == self._database.path
                )
                if not is_by_path and getattr(command, "database", "") != machine.definition.database:
                    raise NotRehearsed(
                        f"it must name the database {machine.definition.database}, the only one that is loaded"
                    )
        await self._link(machine.name).run(step.value, session)

    async def settle(self) -> None:
        """Wait until no replica advances in the log. Each failed attempt to join adds an entry, hence the limit."""
        for _ in range(_MOST_WAITS):
            before = self._positions()
            await asyncio.sleep(_PATIENCE_SECONDS)
            if self._positions() == before:
                return

    def _positions(self) -> list[int]:
        servers = map(self.server, self.world.running)
        return [worker.position for server in servers for worker in server.replicated_databases.values()]

    async def diagnose(self) -> Diagnosis:
        await self.settle()
        return await diagnose_cluster(self, await self.observer(), "")

    def places(self, machine: Machine) -> dict[str, str]:
        """Return the database that has the rows of each table now. Deleted ones are absent."""
        image = self.world.images[machine.name]
        if not image.exists("data"):
            return {}
        return {
            image.read(path).decode(): unquote(database)
            for database in image.names("data")
            for table in image.names(f"data/{database}")
            if image.exists(path := f"data/{database}/{table}/{_MARKER}")
        }


def _entry(text: str) -> bytes:
    """Leave out the settings whose values the snapshot hides."""
    try:
        entry = DdlEntry.from_text(text)
    except CannotParseText:
        return text.encode()
    return replace(
        entry, settings={name: value for name, value in entry.settings.items() if value != HIDDEN}
    ).to_bytes()
