"""A programming error fails the run, even if the code under test catches it and retries.

Errors are collected from three sources:

* The loop's exception handler. It receives failed callbacks, task exceptions that were never retrieved, and the
  reports that every catch-all `except` must make.
* Every task that ends with an exception of an unexpected type, including shielded and gathered tasks.
* Every `LogicalError`, when it is created. Many handlers would catch it as an ordinary `ClickHouseError`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

from clickhouse_sim.ingest.gateway.errors import DedupeError
from clickhouse_sim.ingest.partition_log.errors import PartitionLogError
from clickhouse_sim.simulation.model.errors import DidNotConverge, ScenarioError
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.world.loop import SimulatedLoop, SimulationError, run
from clickhouse_sim.simulation.world.tape import Tape
from coordinator.api import CoordinationError
from coordinator.core.tree import Flavor, Tree, behaving_as
from replica.api.errors import ClickHouseError, observing_logical_errors
from replica.replication.operations.not_done import NotDone
from replica.replication.scheduling.pools import NoFreeSlot

T = TypeVar("T")

NAME = INVARIANTS.add("no unhandled exception")

# Faults cause these in correct code, so a task may pass them to its caller.
_EXPECTED = (ClickHouseError, CoordinationError, OSError, NotDone, NoFreeSlot, DedupeError, PartitionLogError)
_VERDICTS = (PropertyBroken, DidNotConverge, ScenarioError, SimulationError)


def run_checked(main: Coroutine[Any, Any, T], tape: Tape, flavor: Flavor | None = None) -> T:
    """Run `main` on a simulated loop and stop at the first programming error, raising PropertyBroken.

    Exceptions of `main` itself are raised unchanged. `flavor` is for the coordinators that it starts.
    """
    monitor = Monitor()
    with observing_logical_errors(monitor.fail), behaving_as(flavor or Tree.default_flavor):
        result = run(monitor.watch(main), tape)
    if monitor.failure is not None:  # while the remaining tasks were cancelled or collected
        raise monitor.failure
    return result


def fail_run(problem: Exception | None) -> None:
    """End the current `run_checked` after the running callback. The first failure is the run's result."""
    asyncio.get_running_loop().call_exception_handler({"message": "the run failed", "exception": problem})


class Monitor:
    """Keeps the first failure. It holds no reference to the loop, so that the world is collected with the run."""

    def __init__(self) -> None:
        self.failure: BaseException | None = None

    async def watch(self, main: Coroutine[Any, Any, T]) -> T:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimulatedLoop)
        self.attach(loop)
        return await main

    def attach(self, loop: SimulatedLoop) -> None:
        """Observe the loop's callbacks, and the tasks that are created from now on."""
        loop.set_exception_handler(self._reported)
        loop.on_task_error = self._task_failed

    def fail(self, problem: BaseException) -> None:
        if self.failure is not None:
            return
        while isinstance(problem, BaseExceptionGroup):
            problem = problem.exceptions[0]
        if isinstance(problem, _VERDICTS):
            self.failure = problem
        else:
            self.failure = PropertyBroken(NAME, f"{type(problem).__name__}: {problem}")
            self.failure.__cause__ = problem
        if isinstance(loop := asyncio._get_running_loop(), SimulatedLoop):
            loop.abort(self.failure)

    def _reported(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        self.fail(context.get("exception") or RuntimeError(context["message"]))

    def _task_failed(self, problem: BaseException) -> None:
        if isinstance(problem, BaseExceptionGroup):
            for each in problem.exceptions:
                self._task_failed(each)
        elif isinstance(problem, Exception) and not isinstance(problem, _EXPECTED):
            self.fail(problem)
