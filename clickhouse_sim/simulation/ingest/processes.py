"""The simulated gateways or brokers of a run, and the faults that both ingest scenarios inject."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Generic, TypeVar

from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.run import CONVERGENCE_SECONDS, pause, within
from clickhouse_sim.simulation.ingest.client import Process, endpoint_of
from clickhouse_sim.simulation.properties.broken import PropertyBroken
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


class Processes(Generic[S]):
    """`seen` counts the injected faults. Build it inside a running `SimulatedLoop`."""

    def __init__(
        self,
        tape: Tape,
        names: Sequence[str],
        make: Callable[[str, Environment], S],
        recording: Recording | None,
        pause_seconds: int,
    ) -> None:
        self.names = names
        self.world = World(tape, names, make)
        self.note = self.world.trace.note
        self.seen: Counter[str] = Counter()
        self._tape = tape
        self.pause = partial(pause, tape, pause_seconds, "pause")
        if recording is not None:
            recording.attach(self.world.now, self.world.trace)

    def start(self, *names: str) -> None:
        for name in names:
            life = self.world.start(name)
            self.world.network.listen(endpoint_of(name), life.server.answer, life.gate)

    async def inject(self, count: int, faults: Mapping[str, Callable[[], Awaitable[None]]]) -> None:
        """Inject up to `count` faults, one at a time. Each has ended when its function returns."""
        for _ in range(count):
            await self.pause()
            if (name := self._tape.choose("fault", [None, *faults])) is not None:
                self.seen[name] += 1
                await faults[name]()

    async def crash(self, before: Callable[[S], None]) -> None:
        """Kill a random process after passing it to `before`, and restart it after a pause."""
        name = self._tape.choose("who crashes", self.names)
        before(self.world.life(name).server)
        self.world.crash(name, lose_unsynced=False)
        await self.pause()
        self.start(name)

    async def step_clock(self, steps: Sequence[int], owner: tuple[str, SimulatedClock] | None = None) -> None:
        """Move the clock of `owner`, or of a random process, by one of the steps in seconds."""
        name, clock = owner or self._tape.choose("whose clock", list(self.world.clocks.items()))
        clock.skew_seconds += self._tape.choose("by how much", steps)
        self.note(name, f"has a clock that is {clock.skew_seconds:+.0f} s off", Kind.CLOCK_SKEW)

    async def lose_messages(self) -> None:
        self.world.network.conditions = lossy = NetworkConditions(loss_permille=300)
        self.note("network", str(lossy), Kind.NETWORK_DELAY)
        await self.pause()
        self.world.network.conditions = HEALTHY
        self.note("network", str(HEALTHY), Kind.HEALS)


async def run_to_the_end(
    workloads: Iterable[Coroutine[Any, Any, None]], drain: Callable[[], Awaitable[None]], failure: str
) -> None:
    """Run the workloads concurrently, then `drain`. Raises DidNotConverge with `failure`, or a workload's error."""

    async def work() -> None:
        async with asyncio.TaskGroup() as group:
            for each in workloads:
                group.create_task(each)

    try:
        for phase in (work, drain):
            await within(CONVERGENCE_SECONDS, phase(), f"{failure} after {CONVERGENCE_SECONDS} s")
    except BaseExceptionGroup as problems:  # Python 3.11.2 would wrap what `except*` raises in another group
        first: BaseException = problems.subgroup(PropertyBroken) or problems
        while isinstance(first, BaseExceptionGroup):
            first = first.exceptions[0]
        raise first from None
