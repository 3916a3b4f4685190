"""Decide when a verification ends before its plan does."""

from __future__ import annotations

import math
import time

from clickhouse_sim.verify.options import Options

_FAILING_SECONDS = 300.0  # the default budget of a verification that has found wrong rows


class OutOfTime(Exception):
    """The current task must end, and its remaining cells are gaps."""


class TimeLimit:
    """Applies `--budget` and `--fail-fast`. The time counts from the creation of this object."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self._started = time.monotonic()
        self.has_finding = False
        self.has_early_gap = False  # a migration cannot pass, whatever the faults show

    @property
    def is_budget(self) -> bool:
        """True if `--budget` sets the limit, and not a finding."""
        return self._options.budget is not None and not self._has_failed_fast()

    def _has_failed_fast(self) -> bool:
        return self._options.fail_fast and (self.has_finding or self.has_early_gap)

    def seconds_used(self) -> float:
        return time.monotonic() - self._started

    def seconds_left(self) -> float:
        if self._has_failed_fast():
            return 0.0
        seconds = self._options.budget
        if seconds is None:
            seconds = _FAILING_SECONDS if self.has_finding else math.inf
        return max(0.0, seconds - self.seconds_used())

    def check(self) -> None:
        """Raise OutOfTime if no time is left."""
        if not self.seconds_left():
            raise OutOfTime
