"""How long the rest of a plan will take."""

from __future__ import annotations

from collections.abc import Sequence

from clickhouse_sim.verify.run.scheduling.ports import Clock

_PRIOR_SECONDS = 20.0  # the weight of the expectation, against the first few tasks


class Estimate:
    """Turns the expected seconds of tasks into time on the clock, as the finished tasks suggest.

    Variants and other jobs make a task longer than its first run, and concurrent tasks share their time.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._started = clock()
        self._expected = self._actual = _PRIOR_SECONDS
        self.tasks = 0

    def add(self, expected: float, actual: float) -> None:
        self._expected += expected
        self._actual += actual
        self.tasks += 1

    def seconds(self, running: Sequence[tuple[float, float]], waiting: Sequence[float]) -> float:
        """`running` has the expected and the elapsed seconds of each task."""
        ratio = self._actual / self._expected
        spent = self._actual - _PRIOR_SECONDS + sum(elapsed for _, elapsed in running)
        at_once = max(1.0, spent / max(self._clock() - self._started, 1e-3))
        left = [max(0.0, ratio * expected - elapsed) for expected, elapsed in running]
        left += [ratio * expected for expected in waiting]
        longest = max(left, default=0.0)  # at the end of a stage, it runs alone
        return longest + (sum(left) - longest) / at_once
