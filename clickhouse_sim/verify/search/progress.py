"""How a caller follows a verification while it runs."""

from __future__ import annotations

from collections.abc import Callable

from clickhouse_sim.verify.report import Run

Progress = Callable[[str, int, int], None]
"""Takes what is being done, the number of decided cells and their total, which is 0 while it is unknown.

It is called when a task starts, and each second while one runs.
"""


class Watcher:
    """Is informed while a verification runs, on its thread."""

    def found(self, run: Run) -> None:
        """Take the first run with each cause of wrong rows."""

    def forecast(self, seconds: float, cells: int, advice: str) -> None:
        """Take, after the first runs, the time that the rest of the plan needs and what would shorten it."""

    def estimated(self, seconds: float, needed: float) -> None:
        """Take the time that is probably left, and what the whole plan would need without a time limit."""

    def ran(self, runs: int) -> None:
        """Take the number of runs so far. It grows even while a long task decides no cell."""
