"""Estimate how long the rest of a plan will take."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from clickhouse_sim.verify.history.schedule import Schedule
from clickhouse_sim.verify.search.plan.duration import Durations
from clickhouse_sim.verify.search.scheduling.ports import Clock

# Until tasks have ended, they are assumed to take two runs each. The quick ones end first, so this weighs much.
_ASSUMED_TASKS, _ASSUMED_RUNS = 10, 20
_ASSUMED_SECONDS = 1.0  # of work at the expected speed


class Estimate:
    """Extrapolates the measured progress: the runs that a task takes, and the time that the runs so far have taken.

    `Durations` only says how large one run is compared with another. The speed of the machine, other work on it and
    the number of jobs all show in the measurement.
    """

    def __init__(self, durations: Durations, clock: Clock) -> None:
        self._durations = durations
        self._clock = clock
        self._started = clock()
        self._runs: Counter[Schedule] = Counter()  # those that have ended, by the cells of their task
        self.tasks = 0  # that have ended

    def add_run(self, cells: Schedule) -> None:
        self._runs[cells] += 1

    def seconds(self, running: Sequence[Schedule], waiting: Sequence[Schedule]) -> float:
        """Take the cells of the tasks that are left. A running one is taken to be halfway through a run."""
        size = self._durations.seconds
        runs_per_task = (self._runs.total() + _ASSUMED_RUNS) / (self.tasks + _ASSUMED_TASKS)
        begun = sum(map(size, running)) / 2
        done = begun + sum(size(cells) * count for cells, count in self._runs.items())
        left = runs_per_task * sum(map(size, (*running, *waiting))) - begun
        pace = (self._clock() - self._started + _ASSUMED_SECONDS) / (done + _ASSUMED_SECONDS)
        return max([left * pace, *map(size, waiting)])
