"""One replica of a throwaway cluster, from its start to its crash.

It runs in real time on the simulator's in-memory disk. As in the simulator, a crash closes its ports before its tasks
are cancelled, so that their cleanup has no effect.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
from collections.abc import Callable, Coroutine, Mapping
from contextvars import Context, ContextVar, copy_context
from dataclasses import dataclass, field
from typing import Any, NoReturn, TypeVar

import pyarrow as pa

from clickhouse_sim.faults.injector import Injector
from clickhouse_sim.faults.statements import StatementFaults
from clickhouse_sim.simulation.world.disk import SimulatedDisk
from clickhouse_sim.simulation.world.disk_image import DiskImage
from clickhouse_sim.simulation.world.gate import Gate
from clickhouse_sim.simulation.world.trace import Trace
from clickhouse_sim.sql.query.view_select import ViewEngine
from clickhouse_sim.throwaway.lag import Lag
from coordinator.api import Coordinator
from coordinator.clients.delivery import Delivery, Message
from coordinator.clients.local_client import LocalCoordinator
from coordinator.clients.local_service import LocalService
from replica.api.commands import BlockOutcome, Command, ListFaults
from replica.api.errors import NetworkError
from replica.api.fault_points import ConnectionDropped, Point
from replica.api.rows import InsertBlock, Scan
from replica.protocol.log_entry import LogEntry
from replica.server.service.server import Server, ServerConfig
from replica.storage.parts.part_codec import ArrowCodec
from replica.storage.runtime.clock import WallClock
from replica.storage.runtime.environment import (
    Environment,
    PartFiles,
    PartRequest,
    PartSource,
    Peer,
    Peers,
    Startup,
    Workers,
)
from replica.storage.runtime.randomness import SystemChance

T = TypeVar("T")

NO_TIMEOUT_SECONDS = 3600.0  # sessions end only by faults, however busy the machine is
_PARTS_FOLDER = "data"
_OWNER: ContextVar[set[asyncio.Task[Any]]] = ContextVar("tasks_of_replica")


def owned_task(loop: asyncio.AbstractEventLoop, work: Any, **options: Any) -> asyncio.Task[Any]:
    """The loop's task factory: it records which replica each task belongs to."""
    task = asyncio.Task(work, loop=loop, **options)
    if (tasks := (options.get("context") or copy_context()).get(_OWNER)) is not None:
        tasks.add(task)
        task.add_done_callback(tasks.discard)
    return task


ServerFactory = Callable[[Environment, ServerConfig], Server]


@dataclass(frozen=True, slots=True)
class Shared:
    """What the replicas of one cluster have in common. `running` holds them by name."""

    service: LocalService
    workers: Workers
    make_server: ServerFactory
    startup: Startup
    lag: Lag
    running: dict[str, ReplicaHost] = field(default_factory=dict)
    images: Mapping[str, DiskImage] = field(default_factory=dict)

    async def read_folder(self, server: str, path: str) -> dict[str, bytes]:
        """See `SharedStorage`."""
        return self.images[server].read_folder(path)


class ReplicaHost:
    """Starts a server when it is constructed, which must be on the event loop."""

    def __init__(self, shared: Shared, config: ServerConfig, image: DiskImage) -> None:
        self.name = config.name
        self.keeps_sessions = False
        self._shared = shared
        self._image = image
        self._is_cloud = config.topology().configured.is_cloud
        self._loop = asyncio.get_running_loop()
        self._gate = Gate()
        self.tasks: set[asyncio.Task[Any]] = set()
        self._context = Context()
        self._context.run(_OWNER.set, self.tasks)
        chance, ports = SystemChance(), _GatedPorts(self.name, self._gate, shared)
        self._disk = SimulatedDisk(self.name, image, self._gate, chance, Trace(self._loop.time), durations=(0.0,))
        self._coordinator = LocalCoordinator(
            shared.service,
            ports,
            self.name,
            session_timeout_seconds=NO_TIMEOUT_SECONDS,
            operation_timeout_seconds=NO_TIMEOUT_SECONDS,
        )
        self.injector = _LaggingInjector(self, self._coordinator, shared.lag)
        self.statement_faults = StatementFaults(self.injector, self.on_loop)
        environment = Environment(
            coordinator=self._coordinator,
            disk=self._disk,
            transfer=ports,
            codec=ArrowCodec(),
            workers=ports,
            clock=WallClock(),
            chance=chance,
            query_engine=ViewEngine(config.topology().configured.profile.settings),
            fault_points=self.injector,
            peers=ports,
            startup=shared.startup,
            shared_storage=shared if self._is_cloud else None,
        )
        self.server = shared.make_server(environment, config)
        self.running = self._loop.create_task(self.server.run(), context=self._context.copy())
        shared.running[self.name] = self

    async def call(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a request in this replica. Raises ConnectionDropped if it crashes first."""
        if self._gate.open:
            task = self._loop.create_task(self._while_alive(work), context=self._context.copy())
            task.add_done_callback(lambda _: work.close())
            await asyncio.wait([task])
            if not task.cancelled():
                return task.result()
        work.close()
        raise ConnectionDropped(f"{self.name} is not running")

    async def _while_alive(self, work: Coroutine[Any, Any, T]) -> T:
        try:
            return await work
        finally:
            self._gate.check()

    def on_loop(self, work: Coroutine[Any, Any, T], seconds: float) -> T:
        """As `call`, from another thread."""
        try:
            return asyncio.run_coroutine_threadsafe(self.call(work), self._loop).result(seconds)
        except concurrent.futures.CancelledError:
            raise ConnectionDropped("The cluster is closed") from None

    def pending_faults(self) -> list[str]:
        return [row["fault"] for row in self.injector.execute(ListFaults()) if not row["fired"]]

    def kill(self) -> None:
        """End the server. Its sessions expire at once, unless it `keeps_sessions`."""
        if not self._gate.open:
            return
        del self._shared.running[self.name]
        self._disk.crash(lose_unsynced=False)
        self._coordinator.sever()
        if not self.keeps_sessions:
            self.expire_sessions()
        for task in self.tasks:
            task.cancel()

    def expire_sessions(self) -> None:
        for session in self._shared.service.sessions_of(self.name):
            self._shared.service.expire(session)

    def crash(self) -> NoReturn:
        self.kill()
        raise asyncio.CancelledError

    def lose_disk(self) -> None:
        def lose() -> None:
            self.kill()
            if self._image.exists(_PARTS_FOLDER) and not self._is_cloud:
                self._image.remove(_PARTS_FOLDER)

        self._loop.call_soon(lose)


class _LaggingInjector(Injector):
    """Adds the cluster's lag to the faults of one server."""

    def __init__(self, host: ReplicaHost, coordinator: Coordinator, lag: Lag) -> None:
        super().__init__(host, coordinator)
        self._name = host.name
        self._lag = lag

    async def reach(self, point: Point, table: str, zookeeper_path: str = "") -> None:
        await super().reach(point, table, zookeeper_path)
        self._lag.reach(point, zookeeper_path)

    def holds(self, zookeeper_path: str, entry: LogEntry) -> bool:
        return self._lag.holds(self._name, zookeeper_path)


@dataclass(frozen=True)
class _GatedPorts(Delivery, Peers):
    """The network, part transfer and workers of one replica, without latency."""

    name: str
    gate: Gate
    shared: Shared

    def delay(self, message: Message) -> float | None:
        return 0.0 if self.gate.open else None

    async def run(self, label: str, job: Callable[[], T]) -> T:
        self.gate.check()
        if not self.shared.running[self.name].server.started.is_set():
            return job()  # it serves no request yet, and a thread would cost more than a cached definition
        return await self.shared.workers.run(label, job)

    async def serve(self, source: PartSource) -> str:
        return f"{self.name}:9009"

    async def fetch(self, address: str, request: PartRequest, deadline_seconds: float) -> PartFiles:
        self.gate.check()
        if (source := self.shared.running.get(address.partition(":")[0])) is None:
            raise NetworkError(f"Cannot connect to {address}")
        return await source.call(source.server.send_part(request))

    async def stop(self) -> None:
        """There is no listener to close."""

    def connect(self, name: str) -> Peer:
        self.gate.check()
        if (host := self.shared.running.get(name)) is None:
            raise NetworkError(f"Cannot connect to {name}")
        return _Peer(self.gate, host)


@dataclass(frozen=True, slots=True)
class _Peer:
    """Another replica, as the owner of `gate` reaches it."""

    gate: Gate
    host: ReplicaHost

    async def execute(self, command: Command) -> list[dict[str, Any]]:
        self.gate.check()
        return await self.host.call(self.host.server.execute(command))

    async def insert(self, request: InsertBlock) -> BlockOutcome:
        self.gate.check()
        return await self.host.call(self.host.server.insert(request))

    async def scan(self, request: Scan) -> pa.Table:
        self.gate.check()
        return await self.host.call(self.host.server.scan(request))
