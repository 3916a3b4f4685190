"""The cluster of protocol tests: servers in the simulator's world, on virtual time, driven step by step."""

from __future__ import annotations

import asyncio
import inspect
import uuid
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, TypeVar

import pyarrow as pa

from clickhouse_sim.endpoints.servers import LocalReplica
from clickhouse_sim.simulation.faults.destruction import Destruction
from clickhouse_sim.simulation.model.client_history import block_of
from clickhouse_sim.simulation.model.standard_table import DEFINITION, FOLDER, TABLE
from clickhouse_sim.simulation.properties.no_unhandled_exception import run_checked
from clickhouse_sim.simulation.scenarios.sql import in_greenlet, start_ddl_workers, wait
from clickhouse_sim.simulation.world.gate import Gate
from clickhouse_sim.simulation.world.loop import SimulatedLoop
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.simulation.world.world import COORDINATOR, World
from clickhouse_sim.sql.query.view_select import ViewEngine
from clickhouse_sim.sql.servers import Member
from clickhouse_sim.sql.session.context import CLI, Profile
from clickhouse_sim.throwaway.script import run_script
from coordinator.api import Session
from coordinator.clients.delivery import Delivery, Message
from coordinator.clients.local_client import LocalCoordinator
from replica.api.commands import (
    Action,
    BlockOutcome,
    Command,
    CreateTable,
    EnqueueDdl,
    InsertOptions,
    InsertStatus,
    ListTables,
    SwitchAction,
)
from replica.api.errors import ClickHouseError, TableIsReadOnly
from replica.api.rows import InsertBlock, Scan
from replica.definition.metadata.settings import ServerSettings
from replica.protocol.topology import Topology
from replica.protocol.znodes import sequence_number
from replica.replication.state.replicated import TableState
from replica.server.engines.replicated_merge_tree import ReplicatedTable
from replica.server.service.server import Server, ServerConfig
from replica.storage.runtime.environment import Environment
from tests.support.image_path import ImagePath

T = TypeVar("T")

ROOT = "/clickhouse/tables/01/t"
MACHINES = [f"r{number}" for number in range(1, 7)]
SESSION_SECONDS = 30

PATIENT = ServerSettings(insert_keeper_max_retries=30, insert_keeper_retry_initial_backoff_ms=10)
IMPATIENT = ServerSettings(
    insert_keeper_max_retries=1, insert_keeper_retry_initial_backoff_ms=1, insert_keeper_retry_max_backoff_ms=1
)

QUICK_CLEANUP = {
    "cleanup_delay_period": "0",
    "cleanup_delay_period_random_add": "0",
    "cleanup_thread_preferred_points_per_iteration": "0",
}


class Reliable(Delivery):
    """The connection of a test itself, which no fault affects."""

    def delay(self, message: Message) -> float | None:
        return 0.001


@dataclass
class Replica:
    """One running server of the cluster."""

    server: Server
    coordinator: LocalCoordinator

    def table(self, name: str = "t") -> ReplicatedTable:
        return self.server.replicated_table("default", name)

    async def insert(self, table: pa.Table | None = None, **options: Any) -> BlockOutcome:
        block = table if table is not None else rows(1)
        return await self.server.insert(InsertBlock("default", "t", InsertOptions(**options), 0, block))

    async def count(self) -> int:
        return (await self.server.scan(Scan("default", "t"))).num_rows

    async def active_parts(self) -> list[str]:
        return [str(part.name) for part in self.table().state.store.active_parts()]


class Cluster:
    """Servers named r1 to r6. Methods that take no table name refer to `default.t`.

    `settings` apply to the servers that start afterwards, and `names` gives a machine another replica name.
    `loses` selects messages to lose by their label, such as `r1 s3 reply 7 Multi`. `folder` leads to the disks.
    Without a `topology`, the running servers form one shard.
    """

    def __init__(self, tape: Tape) -> None:
        self.settings = PATIENT
        self.tape = tape
        self.names: dict[str, str] = {}
        self.topology: Topology | None = None
        self.loses: Callable[[str], bool] | None = None
        self.world: World[Server] = World(tape, MACHINES, self._new_server, query_engine=ViewEngine())
        self.service = self.world.service
        self.destruction = Destruction(self.world, TABLE)
        self.folder = ImagePath(self.world.images)
        self._observer: Session | None = None
        delay = self.world.network.delay
        self.world.network.delay = lambda source, target, what: (
            None if self.loses and self.loses(str(what)) else delay(source, target, what)
        )

    def _new_server(self, name: str, environment: Environment) -> Server:
        def topology() -> Topology:
            return self.topology or Topology.one_shard(self.world.running)

        shard = topology().shard_of(name)
        config = ServerConfig(self.names.get(name, name), shard, settings=self.settings, topology=topology)
        return _Server(self, environment, config)

    # --- processes -------------------------------------------------------------------------------------------

    @property
    def replicas(self) -> dict[str, Replica]:
        """The running replicas, sorted by name."""
        lives = {name: self.world.life(name) for name in self.world.running}
        return {name: Replica(life.server, life.coordinator) for name, life in lives.items()}

    async def start(self, *names: str) -> Replica:
        """Start servers together, wait until they have loaded their tables, and return the last."""
        for name in names:
            self.world.start(name)
        for name in names:
            await self.server(name).started.wait()
        return self.replicas[names[-1]]

    async def start_shards(self, shards: int | Topology = 2, replicas: int = 2) -> None:
        """Start a sharded cluster. By default, r1 and r2 are shard 01, and r3 and r4 are shard 02."""
        self.topology = shards if isinstance(shards, Topology) else Topology.uniform(shards, replicas)
        await self.start(*self.topology.servers)

    async def stop(self, name: str) -> None:
        """Shut a server down. It must leave no task behind."""
        assert await self.world.stop(name) == []

    async def kill(self, *names: str) -> None:
        """End servers as SIGKILL does. Their sessions stay until they expire."""
        for name in names:
            self.world.crash(name, lose_unsynced=False)

    def coordinator(self, client: str, operation_timeout_seconds: float = 10.0) -> LocalCoordinator:
        link = self.world.network.link(client, COORDINATOR, Gate())
        return LocalCoordinator(self.service, link, client, operation_timeout_seconds=operation_timeout_seconds)

    def environment(self, name: str, coordinator: LocalCoordinator) -> Environment:
        """Return the ports of a machine, for a test that runs only a part of a server."""
        return replace(self.world.environment(name, Gate()), coordinator=coordinator)

    async def session(self) -> Session:
        """Open a session of the test's own."""
        return await LocalCoordinator(self.service, Reliable(), "test").connect()

    # --- statements ------------------------------------------------------------------------------------------

    async def create_table(self, **changes: object) -> None:
        """Create the table for `rows` on all running replicas. A failure is not retried."""
        for replica in self.replicas.values():
            await replica.server._share.sessions.live()
            await replica.server.execute(definition(**changes))
        await self.writable()

    async def create(self, *names: str, **settings: str) -> None:
        """Create the simulator's table, whose rows come from `insert`."""
        for name in names:
            await self.execute(name, replace(DEFINITION, settings=settings))
        await self.writable(*names)

    async def execute(self, name: str, command: Command) -> None:
        """Repeat a command until it succeeds."""
        async with asyncio.timeout(3600):
            while True:
                with suppress(ClickHouseError):
                    await self.server(name).execute(command)
                    return
                await asyncio.sleep(1)

    async def stop_action(self, name: str, action: Action) -> None:
        await self.execute(name, SwitchAction(action, True, "default", "t"))

    async def insert(self, name: str, *numbers: int) -> BlockOutcome:
        """Repeat each of the simulator's numbered blocks until it is acknowledged. Return the last outcome."""
        async with asyncio.timeout(3600):
            for number in numbers:
                while True:
                    with suppress(ClickHouseError):
                        outcome = await self.replicas[name].insert(block_of(number))
                        if outcome.status in (InsertStatus.STORED, InsertStatus.DUPLICATE):
                            break
                    await asyncio.sleep(1)
        return outcome

    async def sql(self, text: str, replica: str | None = None, profile: Profile = CLI) -> list[tuple[Any, ...]]:
        """Run statements as `chsim sql` does. Without `replica`, DDL runs everywhere and the rest on the first."""
        servers = _Servers(self, replica or next(iter(self.replicas)))
        return await in_greenlet(partial(run_script, text, lambda: servers, profile, pinned=bool(replica)))

    # --- waiting ---------------------------------------------------------------------------------------------

    async def writable(self, *names: str, seconds: float = 120) -> None:
        """Wait until the replicas, by default all that run, accept writes."""
        await eventually(lambda: not any(self.state(name).is_readonly for name in names or self.replicas), seconds)

    async def settled(self, *names: str, seconds: float = 300) -> None:
        """Wait until the replicas, by default all that run, have executed the whole log of every table."""
        session = await self.observer()

        async def is_settled(state: TableState) -> bool:
            if state.is_readonly or len(state.queue):
                return False
            log = await session.children(state.znodes.table.log)
            pointer, _ = await session.get(state.znodes.log_pointer)
            behind = bool(log) and int(pointer or b"0") <= sequence_number(log[-1])
            return not behind and not await session.children(state.znodes.queue) and not len(state.queue)

        async def all_settled() -> bool:
            for name in names or self.replicas:
                server = self.server(name)
                for row in await server.execute(ListTables()):
                    if not row["engine"].startswith("Replicated"):
                        continue
                    try:
                        state = server.replicated_table(row["database"], row["name"]).state
                    except TableIsReadOnly:  # it is not loaded yet
                        return False
                    if not await is_settled(state):
                        return False
            return True

        try:
            await eventually(all_settled, seconds)
        except AssertionError as problem:
            for name in names or self.replicas:
                queue = await self.server(name).scan(Scan("system", "replication_queue"))
                shown = queue.select(["table", "type", "new_part_name", "postpone_reason", "last_exception"])
                problem.add_note(f"Queue of {name}: {shown.to_pylist()}")
            raise

    # --- observing -------------------------------------------------------------------------------------------

    def server(self, name: str) -> Server:
        return self.replicas[name].server

    def state(self, name: str) -> TableState:
        return self.server(name).table("default", "t").state

    async def observer(self) -> Session:
        """Return a session that all reads of the test share."""
        if self._observer is None or not self._observer.alive:
            self._observer = await self.session()
        return self._observer

    async def row(self, name: str) -> dict[str, Any]:
        """Return the replica's row of system.replicas."""
        (row,) = (await self.server(name).scan(Scan("system", "replicas"))).to_pylist()
        return dict(row)

    async def keys(self, name: str) -> list[int]:
        return sorted((await self.server(name).scan(Scan("default", "t"))).column("k").to_pylist())

    def parts(self, name: str) -> list[str]:
        return [str(part.name) for part in self.state(name).store.active_parts()]

    def detached(self, name: str) -> list[str]:
        return [each.name for each in (self.folder / name / FOLDER / "detached").glob("*")]

    def corrupt(self, name: str, part: str, file: str = "data.arrow") -> None:
        self.world.images[name].corrupt(f"{FOLDER}/{part}/{file}", 100)

    async def registered(self, name: str) -> list[str]:
        return await (await self.observer()).children(TABLE.replica(name).parts)

    async def lost_parts(self) -> int:
        return int((await (await self.observer()).get(TABLE.lost_part_count))[0] or b"0")


class _Server(Server):
    """The first ON CLUSTER starts the DDL workers."""

    def __init__(self, cluster: Cluster, environment: Environment, config: ServerConfig) -> None:
        super().__init__(environment, config)
        self._cluster = cluster

    async def execute(self, command: Command) -> list[dict[str, Any]]:
        if isinstance(command, EnqueueDdl):
            await start_ddl_workers(self._cluster.world, lambda name: _Servers(self._cluster, name), uuid.uuid4)
        return await super().execute(command)


@dataclass(frozen=True)
class _Servers:
    """The cluster as the dispatcher sees it from one replica."""

    cluster: Cluster
    name: str

    def local(self) -> Member:
        return Member(self.name, f"{self.name}:9000")

    def members(self) -> Sequence[Member]:
        running = self.cluster.replicas
        topology = self.cluster.topology or Topology.one_shard(running)
        return [Member(n, f"{n}:9000" if n in running else "", topology.shard_of(n)) for n in topology.servers]

    def connect(self, member: Member) -> AbstractContextManager[LocalReplica]:
        return nullcontext(LocalReplica(self.cluster.server(member.name), lambda work, seconds: wait(work)))


def play(test: Callable[[Cluster], Awaitable[T]], seed: int = 1) -> T:
    """Run `test` on a new cluster, for a synchronous test that needs many."""
    tape = Tape(seed)

    async def main() -> T:
        return await test(Cluster(tape))

    try:
        return run_checked(main(), tape)
    except Exception as problem:
        problem.add_note(f"Virtual time, seed {seed}")
        raise


async def eventually(holds: Callable[[], object], seconds: float = 60.0) -> None:
    """Wait until the condition, which may be asynchronous, holds."""
    loop = asyncio.get_running_loop()
    started = loop.time()
    while True:
        if inspect.isawaitable(result := holds()):
            result = await result
            assert isinstance(result, int), "an asynchronous condition must return a bool; rows are always true"
        if result:
            return
        waited = loop.time() - started
        assert waited < seconds, f"the condition does not hold after {seconds:g} s"
        await asyncio.sleep(min(0.5, max(0.01, waited / 20)))


async def let_run(seconds: float = 2.0) -> None:
    """Let virtual time pass, so that all work that is not blocked or waiting for a long timer is done."""
    assert isinstance(asyncio.get_running_loop(), SimulatedLoop), "on real time, wait for an event"
    await asyncio.sleep(seconds)


def definition(**changes: Any) -> CreateTable:
    return replace(DEFINITION, **{"columns": DEFINITION.columns[:2], **changes})


def rows(*keys: int) -> pa.Table:
    return pa.table({"k": pa.array(keys, pa.uint64()), "v": pa.array([str(key) for key in keys])})


def keys_of(*numbers: int) -> list[int]:
    """Return the keys of the rows in the simulator's numbered blocks."""
    return sorted(key for number in numbers for key in block_of(number).column("k").to_pylist())
