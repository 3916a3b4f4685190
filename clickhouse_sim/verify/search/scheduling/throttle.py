"""Decide how many tasks run at once.

On overloaded cores, a client's timeout fires by accident. A client that then retries at once adds to the load, while
the server still executes the request that it gave up on. Such an overload sustains itself, and hardly any run ends.

Admission alone cannot prevent that, because tasks that were admitted while they waited can wake together. So the
throttle also notices a *stall*: the cores stay busy, and many runs take far longer than they should. It then halves
the number of tasks.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from clickhouse_sim.verify.search.scheduling.ports import Clock, Load

_SAMPLE_SECONDS = 0.06
_IDLE_CORES = 0.35
_MEAN_SECONDS = 3.0
_STALL_SECONDS = 6.0
_OVERDUE_FACTOR = 4
_OVERDUE_SHARE = 1 / 3
_CAUTION_FACTOR = 2  # a wrong suspicion costs more if it leaves cores unused


class Throttle:
    """`limit` is the most tasks that may run.

    After it has been halved, it returns towards `jobs` as tasks end, since other work may have caused the overload.
    Each halving makes that return twice as slow, so a plan has few stalls.
    """

    def __init__(self, jobs: int, cores: float, clock: Clock, load: Load) -> None:
        self.limit = jobs
        self._jobs, self._cores = jobs, cores
        self._halvings = self._ended_tasks = 0
        self._clock = clock
        self._load = load
        self._has_idle_cores = False  # in the latest sample, which began after the latest start
        self._sampled_at = clock()
        self._mean_idle_cores = cores  # over the last few seconds
        self._halved_at = clock()

    def tick(self) -> None:
        """Call at each step."""
        now = self._clock()
        if (seconds := now - self._sampled_at) >= _SAMPLE_SECONDS:
            idle_cores = self._load.idle_cores()
            self._sampled_at, self._has_idle_cores = now, idle_cores > _IDLE_CORES
            self._mean_idle_cores += (idle_cores - self._mean_idle_cores) * min(1.0, seconds / _MEAN_SECONDS)

    def admits(self, running: int, busy: float) -> bool:
        """Return True if another task may start.

        `busy` is the cores that the running tasks should need. One task more than there are cores always starts, so
        that there is progress beside other work.
        """
        return running < self.limit and (busy <= self._cores or self._has_idle_cores)

    def on_start(self) -> None:
        self._load.idle_cores()  # the next sample must show the new task
        self._sampled_at, self._has_idle_cores = self._clock(), False

    def on_task_ended(self) -> None:
        self._ended_tasks += 1
        if self._ended_tasks % 2**self._halvings == 0:
            self.limit = min(self._jobs, self.limit + 1)

    def shed(self, runs: Sequence[tuple[float, float]]) -> int:
        """Return how many tasks may continue. `runs` has the usual and the elapsed seconds of each one's run."""
        enough = math.floor(self._cores) + 1  # to keep the cores busy
        caution = 1 if len(runs) > enough else _CAUTION_FACTOR
        overdue = sum(elapsed > caution * max(_STALL_SECONDS, _OVERDUE_FACTOR * usual) for usual, elapsed in runs)
        is_busy = self._mean_idle_cores < self._cores / 2  # threads that wait for each other leave some idle time
        is_settled = self._clock() - self._halved_at > _STALL_SECONDS
        if len(runs) < 2 or not (is_busy and is_settled) or overdue < _OVERDUE_SHARE * len(runs):
            return len(runs)
        self.halve(max(len(runs), 2 * enough) if len(runs) > enough else len(runs))
        return self.limit

    def halve(self, running: int) -> None:
        """Take the number of tasks that was too many."""
        self.limit = max(1, min(self.limit, running // 2))
        self._halvings, self._ended_tasks = self._halvings + 1, 0
        self._halved_at = self._clock()
