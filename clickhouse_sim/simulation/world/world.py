"""The simulated world: a coordinator, a network, and replicas that start, crash and restart.

A replica has a name and a disk. A `Life` is one process of that replica: a gate, its ports and a server. The world
only constructs and runs servers and does not depend on their implementation.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextvars import Context
from dataclasses import dataclass
from functools import partial
from typing import Any, Generic, Protocol, TypeVar, cast

from clickhouse_sim.simulation.world.clock import SimulatedClock
from clickhouse_sim.simulation.world.disk import SimulatedDisk
from clickhouse_sim.simulation.world.disk_image import DiskImage
from clickhouse_sim.simulation.world.events import Kind
from clickhouse_sim.simulation.world.fault_state import MachineFaults
from clickhouse_sim.simulation.world.gate import Gate, belongs_to, context_of
from clickhouse_sim.simulation.world.loop import SimulatedLoop, SimulatedTask, SimulationError
from clickhouse_sim.simulation.world.network import Network
from clickhouse_sim.simulation.world.peers import SimulatedPeers, answer_peers, peer_address
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.simulation.world.trace import Trace
from clickhouse_sim.simulation.world.transfer import SimulatedTransfer
from clickhouse_sim.simulation.world.workers import SimulatedWorkers
from coordinator.clients.local_client import LocalCoordinator
from coordinator.clients.local_service import Exchange, LocalService
from coordinator.core.processor import Transaction
from replica.storage.parts.part_codec import ArrowCodec
from replica.storage.runtime.environment import Environment, Peer, QueryEngine

COORDINATOR = "coordinator"


class Server(Protocol):
    """The program of a replica's process. `run` continues until it is cancelled."""

    async def run(self) -> None: ...


S = TypeVar("S", bound=Server)


@dataclass(frozen=True, slots=True)
class Life(Generic[S]):
    """A replica from its start to its crash. `task` runs the server; it should end with the life and not before."""

    server: S
    environment: Environment
    task: asyncio.Task[None]
    gate: Gate
    disk: SimulatedDisk
    coordinator: LocalCoordinator


class World(Generic[S]):
    """Create it inside a running `SimulatedLoop`. It records all events in `trace`, and all servers share its
    stateless `query_engine`.

    `make_server(name, environment)` builds a process's server from its disk. `network.cut(name, COORDINATOR)`
    partitions a replica from the coordinator.

    Observers: `listeners` get every message that the coordinator receives or sends, and `follow` every transaction.
    `moved` gets each renamed path on a replica's disk, with "" for a deleted one, and `appended` each file that grew.
    """

    def __init__(
        self,
        tape: Tape,
        replica_names: Sequence[str],
        make_server: Callable[[str, Environment], S],
        *,
        keep_trace: bool = False,
        listeners: Sequence[Callable[[Exchange], None]] = (),
        follow: Callable[[Transaction], None] | None = None,
        moved: Callable[[str, str, str], None] = lambda name, source, target: None,
        appended: Callable[[str, str], None] = lambda name, path: None,
        query_engine: QueryEngine | None = None,
    ) -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimulatedLoop)
        self._loop = loop
        self._tape = tape
        self._make_server = make_server
        self._listeners = listeners
        self._moved = moved
        self._appended = appended
        self._query_engine = query_engine
        self._lives: dict[str, Life[S]] = {}
        self._paused: dict[str, Gate] = {}
        self.before_crash: Callable[[str, bool], None] = lambda name, lose_unsynced: None
        self.on_start: Callable[[str], None] | None = None  # called with the name of each new life
        self.trace = Trace(loop.time, tape.digest, keep_lines=keep_trace)
        if keep_trace:
            tape.observer = self.trace.choice
        self.network = Network(tape, self.trace)
        self.images = {name: DiskImage() for name in replica_names}
        self.machine_faults = {name: MachineFaults() for name in replica_names}
        self.clocks = {name: SimulatedClock(loop.time) for name in replica_names}
        self.service = LocalService(
            SimulatedClock(loop.time).now, observer=self._heard, on_transaction=follow or (lambda transaction: None)
        )

    def start(self, name: str) -> Life[S]:
        """Begin a new life of a replica that is not running. Raises SimulationError if it is."""
        if name in self._lives:
            raise SimulationError(f"replica {name} is running already")
        self.trace.note(name, "starts", Kind.STARTS)
        gate = Gate()
        environment = self.environment(name, gate)
        disk, coordinator = environment.disk, environment.coordinator
        assert isinstance(disk, SimulatedDisk)
        assert isinstance(coordinator, LocalCoordinator)
        context = context_of(gate)
        server = context.run(self._make_server, name, environment)
        task = self._loop.create_task(_serve(server), name=name, context=context)
        life = Life(server, environment, task, gate, disk, coordinator)
        self._lives[name] = life
        self.network.listen(peer_address(name), answer_peers(cast(Peer, server)), gate)
        if self.on_start is not None:
            self.on_start(name)
        return life

    def environment(self, name: str, gate: Gate) -> Environment:
        """Return the ports of a process on the replica's machine. They work until the gate closes."""
        image, moved, appended = self.images[name], partial(self._moved, name), partial(self._appended, name)
        image.clock = self.clocks[name].now
        return Environment(
            coordinator=LocalCoordinator(self.service, self.network.link(name, COORDINATOR, gate), name),
            disk=SimulatedDisk(name, image, gate, self._tape, self.trace, moved, appended),
            transfer=SimulatedTransfer(name, self.network, gate, self.machine_faults[name]),
            codec=ArrowCodec(),
            workers=SimulatedWorkers(name, gate, self._tape, self.trace, self.machine_faults[name]),
            clock=self.clocks[name],
            chance=self._tape,
            query_engine=self._query_engine,
            peers=SimulatedPeers(name, self.network, gate),
        )

    def crash(self, name: str, *, lose_unsynced: bool) -> None:
        """End a life as SIGKILL does, and with `lose_unsynced` as a loss of power does.

        The ports close first: nothing that the dead tasks still do, `finally` blocks included, has any effect.
        """
        life = self.life(name)
        self.before_crash(name, lose_unsynced)
        del self._lives[name]
        self.resume(name)
        what, kind = ("loses power", Kind.POWER_LOSS) if lose_unsynced else ("is killed", Kind.CRASH)
        self.trace.note(name, what, kind)
        life.disk.crash(lose_unsynced=lose_unsynced)
        life.coordinator.sever()
        self._drop_tasks(life)

    async def stop(self, name: str) -> list[str]:
        """End a life in good order: the server is cancelled and runs to its own end, with its ports open.

        The names of the tasks that it leaves behind; they end with the life.
        """
        life = self.life(name)
        self.trace.note(name, "stops", Kind.STOPS)
        life.task.cancel()
        await asyncio.wait([life.task])
        if life.gate.open:
            self.network.hang_up(peer_address(name))
            await self.network.abort_requests_at(peer_address(name))
        if not life.gate.open:  # it has crashed meanwhile
            return []
        del self._lives[name]
        left = [task.get_name() for task in self._tasks_of(life)]
        life.disk.close()
        life.coordinator.sever()
        self._drop_tasks(life)
        return left

    def life(self, name: str) -> Life[S]:
        """The present life of a replica. Raises SimulationError when it is down."""
        try:
            return self._lives[name]
        except KeyError:
            raise SimulationError(f"replica {name} is down") from None

    def pause(self, name: str) -> None:
        """Stop a life as SIGSTOP does: nothing of it happens until `resume`. Fine if it is paused."""
        self._paused[name] = self.life(name).gate
        self.trace.note(name, "is paused", Kind.PAUSE)
        self._freeze()

    def resume(self, name: str) -> None:
        """Undo `pause`, if the process is paused."""
        if self._paused.pop(name, None) is not None:
            self.trace.note(name, "resumes", Kind.RESUMES)
            self._freeze()

    def is_paused(self, name: str) -> bool:
        return name in self._paused

    def owner_of(self, context: Context) -> str | None:
        """Return the running replica to which a callback with this context belongs."""
        return next((name for name, life in self._lives.items() if belongs_to(context, life.gate)), None)

    def _freeze(self) -> None:
        gates = list(self._paused.values())
        self._loop.freeze((lambda context: any(belongs_to(context, gate) for gate in gates)) if gates else None)

    def now(self) -> float:
        """Virtual seconds since the world began."""
        return self._loop.time()

    @property
    def running(self) -> list[str]:
        """Names of the replicas that live, sorted."""
        return sorted(self._lives)

    def _heard(self, exchange: Exchange) -> None:
        if exchange.what != "reply":  # a reply follows from the requests before it
            self.trace.note(COORDINATOR, str(exchange))
        for listen in self._listeners:
            listen(exchange)

    def _drop_tasks(self, life: Life[S]) -> None:
        for task in self._tasks_of(life):
            task.cancel()

    def _tasks_of(self, life: Life[S]) -> list[SimulatedTask[Any]]:
        return [task for task in self._loop.live_tasks() if belongs_to(task.context, life.gate)]


async def _serve(server: Server) -> None:
    """Run a server and report its failure immediately, because no task awaits it."""
    try:
        await server.run()
    except Exception as problem:
        asyncio.get_running_loop().call_exception_handler({"message": "a server failed", "exception": problem})
        raise
