"""Run every asynchronous test on the simulator's event loop, unless it is marked `real_time`.

Time jumps to the next timer, and a seed decides every delay and the order of ready callbacks. As in a simulation, an
unexpected exception in any task fails the test. A failure prints its seed.
"""

from __future__ import annotations

import asyncio
import gc
import shlex
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Any

import pytest

from clickhouse_sim.simulation.properties.no_unhandled_exception import Monitor
from clickhouse_sim.simulation.world.loop import Deadlock, NotSimulated, SimulatedLoop
from clickhouse_sim.simulation.world.tape import Tape
from replica.api.errors import observing_logical_errors

_REAL_TIME_MARKS = ("real_time", "real", "docker")
_CALLBACKS_PER_TEST = 1_000_000
_CURRENT = pytest.StashKey[pytest.Item]()
_SEED = pytest.StashKey[int]()


class SeededLoop(SimulatedLoop):
    """A simulated loop that `asyncio.Runner` can drive: one call for each fixture, and one for the test."""

    def __init__(self, seed: int, *, monitored: bool = True) -> None:
        self.tape = Tape(seed)
        super().__init__(self.tape)
        self._monitor = Monitor() if monitored else None
        self._callback_limit = _CALLBACKS_PER_TEST
        self._cleanup = ExitStack()
        # The collector closes abandoned generators, so its timing would change the order of callbacks.
        gc.disable()
        self._cleanup.callback(gc.enable)
        if self._monitor is not None:
            self._cleanup.enter_context(observing_logical_errors(self._monitor.fail))

    def run_until_complete(self, future: Any) -> Any:
        main = asyncio.ensure_future(future, loop=self)  # before the monitor, so that a failed assertion stays one
        if self._monitor is not None:
            self._monitor.attach(self)
        try:
            return super().run_until_complete(main)
        finally:
            self.on_task_error = self._failure = None  # the fixtures must still be torn down
            main.cancel()

    def _advance(self) -> None:
        if self.callbacks > self._callback_limit:  # periodic timers hide a deadlock
            self._callback_limit += _CALLBACKS_PER_TEST
            raise Deadlock(f"the test still waits after {self.time():.0f} virtual seconds: {self._describe()}")
        super()._advance()

    def close(self) -> None:
        with self._cleanup:
            self.live_tasks()  # releases the finished ones, which report an exception that was never retrieved
            gc.collect()
            super().close()
        if self._monitor is not None and (failure := self._monitor.failure) and not failure.__traceback__:
            raise failure

    def set_debug(self, enabled: bool) -> None:
        """The loop has no debug mode."""

    async def shutdown_asyncgens(self) -> None:
        """The loop closes an abandoned generator when it is collected."""

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        """The loop has no threads."""


def is_real_time(item: pytest.Item) -> bool:
    return any(map(item.get_closest_marker, _REAL_TIME_MARKS))


def pytest_configure(config: pytest.Config) -> None:
    """A wait or statement without `await` must fail the test, not only warn."""
    forgotten = r"coroutine '(Cluster\.|Replica\.|SqlSession\.|eventually|let_run).*never awaited"
    config.addinivalue_line("filterwarnings", f"error:{forgotten}")
    config.addinivalue_line("filterwarnings", f"error:(?s).*{forgotten}:pytest.PytestUnraisableExceptionWarning")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--seed", type=int, default=1, help="the seed of tests on virtual time")
    parser.addoption("--seeds", type=int, default=1, metavar="N", help="run those tests with N consecutive seeds")


def pytest_asyncio_loop_factories(config: pytest.Config, item: pytest.Item) -> dict[str, Callable[[], Any]]:
    first, count = config.getoption("--seed"), config.getoption("--seeds")
    if count < 1:
        raise pytest.UsageError("--seeds must be at least 1")
    seeds = range(first, first + (1 if is_real_time(item) else count))
    return {f"seed{seed}": partial(_new_loop, config, seed) for seed in seeds}


def _new_loop(config: pytest.Config, seed: int) -> asyncio.AbstractEventLoop:
    item = config.stash[_CURRENT]  # only the running item has the marks of its parameters
    if is_real_time(item):
        return asyncio.new_event_loop()
    item.stash[_SEED] = seed
    return SeededLoop(seed, monitored=item.get_closest_marker("injects_bug") is None)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    item.config.stash[_CURRENT] = item


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]):
    report = yield
    if report.failed and (seed := item.stash.get(_SEED, None)) is not None:
        test = shlex.quote(item.nodeid.partition("[")[0])
        advice = f"Replay: ./scripts/test --exhaustive {test} --seed {seed}"
        if call.excinfo is not None and call.excinfo.errisinstance((NotSimulated, Deadlock)):
            advice += "\nIf the test needs threads, sockets or processes, mark it real_time."
        report.sections.append((f"Virtual time, seed {seed}", advice))
    return report
