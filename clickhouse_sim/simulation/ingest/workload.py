"""What the workloads of the gateway and the partition log share: their processes, faults and time limit."""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Generic, TypeVar

from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.report import Course
from clickhouse_sim.simulation.harness.waiting import CONVERGENCE_SECONDS, pause, within
from clickhouse_sim.simulation.harness.workload import P, Workload
from clickhouse_sim.simulation.ingest.client import Process, endpoint_of
from clickhouse_sim.simulation.world.clock import SimulatedClock
from clickhouse_sim.simulation.world.events import Kind
from clickhouse_sim.simulation.world.network import HEALTHY, NetworkConditions
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.simulation.world.world import World
from replica.storage.runtime.environment import Chance, Environment

CRASH = "crash"
MESSAGE_LOSS = "message loss"

S = TypeVar("S", bound=Process)


async def short_delay(chance: Chance, label: str) -> None:
    """Sleep for less than a second, so that a crash can fall between two steps."""
    await asyncio.sleep(chance.choose(label, range(10)) / 10)


class IngestWorkload(Workload[P], Generic[P, S]):
    """A workload on the processes `names`. Its faults are injected by one of its `clients`, through `inject`."""

    def __init__(self, tape: Tape, plan: P, recording: Recording | None, names: Sequence[str]) -> None:
        super().__init__(tape, plan, recording)
        self.names = names
        self._world = World(tape, names, self.make_process)
        self.note = self._world.trace.note
        self._injected: Counter[str] = Counter()
        if recording is not None:
            recording.attach(self._world.now, self._world.trace)

    @property
    def world(self) -> World[S]:
        return self._world

    @abstractmethod
    def make_process(self, name: str, environment: Environment) -> S:
        """Return a process that is about to start."""

    async def run_clients(self) -> None:
        await self.finish(self._run_all(), "clients are still waiting")

    async def _run_all(self) -> None:
        async with asyncio.TaskGroup() as group:
            for client in self.clients():
                group.create_task(client)

    async def finish(self, work: Awaitable[None], failure: str) -> None:
        """Await `work`. Raises DidNotConverge with `failure` if it takes too long."""
        await within(CONVERGENCE_SECONDS, work, f"{failure} after {CONVERGENCE_SECONDS} s")

    def course_with(self, configuration: str, sometimes: dict[str, int]) -> Course:
        """Return the `course`. It has no rates, because all faults are equally likely."""
        return Course(self.world.now(), configuration, dict(sorted(self._injected.items())), {}, sometimes)

    async def pause(self) -> None:
        await pause(self.tape, self.plan.pause_seconds, "pause")

    def start(self, *names: str) -> None:
        for name in names:
            life = self.world.start(name)
            self.world.network.listen(endpoint_of(name), life.server.answer, life.gate)

    async def inject(self, faults: Mapping[str, Callable[[], Awaitable[None]]]) -> None:
        """Inject up to the plan's number of faults, one at a time. Each has ended when its function returns."""
        for _ in range(self.plan.faults):
            await self.pause()
            if (name := self.tape.choose("fault", [None, *faults])) is not None:
                self._injected[name] += 1
                await faults[name]()

    async def crash(self, before: Callable[[S], None]) -> None:
        """Kill a random process after passing it to `before`, and restart it after a pause."""
        name = self.tape.choose("who crashes", self.names)
        before(self.world.life(name).server)
        self.world.crash(name, lose_unsynced=False)
        await self.pause()
        self.start(name)

    async def step_clock(self, steps: Sequence[int], owner: tuple[str, SimulatedClock] | None = None) -> None:
        """Move the clock of `owner`, or of a random process, by one of the steps in seconds."""
        name, clock = owner or self.tape.choose("whose clock", list(self.world.clocks.items()))
        clock.skew_seconds += self.tape.choose("by how much", steps)
        self.note(name, f"has a clock that is {clock.skew_seconds:+.0f} s off", Kind.CLOCK_SKEW)

    async def lose_messages(self) -> None:
        self.world.network.conditions = lossy = NetworkConditions(loss_permille=300)
        self.note("network", str(lossy), Kind.NETWORK_DELAY)
        await self.pause()
        self.world.network.conditions = HEALTHY
        self.note("network", str(HEALTHY), Kind.HEALS)
