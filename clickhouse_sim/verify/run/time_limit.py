"""When a verification ends before its plan does, and how long it will take."""

from __future__ import annotations

import math
import time
from collections.abc import Sequence

from clickhouse_sim.verify.options import Options

_FAILING_SECONDS = 300.0  # the default budget of a verification that has found wrong rows
_PRIOR_SECONDS = 20.0  # the weight of the expectation, against the first few tasks


class OutOfTime(Exception):
    """The current task must end, and its remaining cells are gaps."""


class TimeLimit:
    """Applies `--budget` and `--fail-fast`. The time counts from the creation of this object."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self._started = time.monotonic()
        self.has_finding = False

    @property
    def is_budget(self) -> bool:
        """True if `--budget` sets the limit, and not a finding."""
        return self._options.budget is not None and not (self.has_finding and self._options.fail_fast)

    def seconds_used(self) -> float:
        return time.monotonic() - self._started

    def seconds_left(self) -> float:
        if self.has_finding and self._options.fail_fast:
            return 0.0
        seconds = self._options.budget
        if seconds is None:
            seconds = _FAILING_SECONDS if self.has_finding else math.inf
        return max(0.0, seconds - self.seconds_used())

    def check(self) -> None:
        """Raise OutOfTime if no time is left."""
        if not self.seconds_left():
            raise OutOfTime


class Estimate:
    """Turns the expected seconds of tasks into time on the clock, as the finished tasks suggest.

    Variants and other jobs make a task longer than its first run, and concurrent tasks share their time.
    """

    def __init__(self) -> None:
        self._started = time.monotonic()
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
        at_once = max(1.0, spent / max(time.monotonic() - self._started, 1e-3))
        left = [max(0.0, ratio * expected - elapsed) for expected, elapsed in running]
        left += [ratio * expected for expected in waiting]
        longest = max(left, default=0.0)  # at the end of a stage, it runs alone
        return longest + (sum(left) - longest) / at_once
