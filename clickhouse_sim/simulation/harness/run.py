"""The phases that all simulation runs share: start, healing, waiting with a time limit, and forced starts.

As in TigerBeetle's VOPR, safety is checked while faults are injected. After healing, the cluster must also converge.
A runner adds its workload, model and final check. A new task, timer or request here changes the run of every seed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from typing import Any, Protocol, TypeVar

from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.model.errors import DidNotConverge
from clickhouse_sim.simulation.world.tape import Tape
from coordinator.core.tree import Flavor
from replica.storage.runtime.environment import Chance

CONVERGENCE_SECONDS = 900

P = TypeVar("P")
R = TypeVar("R", covariant=True)
Reason = Callable[[], Awaitable[object]]


class Runner(Protocol[R]):
    async def run(self, seed: int) -> R: ...


class Healable(Protocol):
    def heal(self) -> None: ...


def prepared(
    make: Callable[[Tape, P, Recording | None], Runner[R]],
    seed: int,
    plan: P,
    tape: Tape | None,
    recording: Recording | None,
) -> tuple[Coroutine[Any, Any, R], Tape, Flavor]:
    """Return the arguments of `run_checked`. The seed decides the flavor and, without a tape, the choices."""
    choices = Tape(seed) if tape is None else tape

    async def run() -> R:  # the runner is built inside the run, so that it is collected with it
        return await make(choices, plan, recording).run(seed)

    return run(), choices, Flavor.of_seed(seed)


async def pause(chance: Chance, longest_seconds: int, label: str = "pause of the operator") -> None:
    """Sleep for a random number of tenths of a second, at least one."""
    await asyncio.sleep(chance.choose(label, range(1, longest_seconds * 10)) / 10)


def heal(*faults: Healable | None) -> None:
    for each in filter(None, faults):
        each.heal()


async def within(seconds: float, work: Awaitable[R], failure: str, reason: Reason | None = None) -> R:
    """Await `work`. After `seconds`, raise DidNotConverge with `failure` followed by the result of `reason`."""
    try:
        async with asyncio.timeout(seconds):
            return await work
    except TimeoutError:
        raise DidNotConverge(failure if reason is None else f"{failure} {await reason()}") from None


async def wait_for_clients(clients: Iterable[asyncio.Task[None]], seconds: int, reason: Reason | None = None) -> None:
    """After healing, wait for the workloads to finish. Raises DidNotConverge."""
    failure = f"clients are still waiting {seconds} s after healing{':' if reason else ''}"
    await within(seconds, asyncio.wait(clients), failure, reason)
