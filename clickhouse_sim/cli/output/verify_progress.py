"""What `chsim verify` shows on stderr while it runs."""

from __future__ import annotations

import math
import time
from collections.abc import Callable

from clickhouse_sim.access.redaction import without_known
from clickhouse_sim.cli.output.progress import has_progress_bar
from clickhouse_sim.cli.output.screen import write
from clickhouse_sim.terminal.escaping import printable
from clickhouse_sim.verify.report import Run
from clickhouse_sim.verify.reports.migration_report import finding_lines
from clickhouse_sim.verify.reports.secrets import without_secrets
from clickhouse_sim.verify.search.progress import Progress, Watcher
from replica.protocol.plurals import counted

_LINE_SECONDS = 30.0
_BRIEF_SECONDS = 10.0


class VerifyProgress(Watcher):
    """Updates `bar`. Where no bar can be drawn, it prints a line twice a minute."""

    def __init__(
        self,
        bar: Progress,
        *,
        shows_findings: bool,
        budget: float | None = None,
        unit: str = "cell",
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._bar = bar
        self._shows_findings = shows_findings
        self._clock = clock
        self._started = self._last_line = clock()
        self._budget = budget
        self._unit = unit
        self._seconds_left = self._seconds_needed = 0.0
        self._runs = 0

    def ran(self, runs: int) -> None:
        self._runs = runs

    def estimated(self, seconds: float, needed: float) -> None:
        self._seconds_left, self._seconds_needed = seconds, needed

    def forecast(self, seconds: float, cells: int, advice: str) -> None:
        if seconds < _BRIEF_SECONDS:
            return
        total = self._clock() - self._started + seconds
        text = f"Expected: about {_duration(total)} for {counted(cells, self._unit)}"
        if self._budget is not None and total > self._budget:
            text += f", but --budget ends it after {_duration(self._budget)}"
        write(f"{text}. {printable(without_known(advice))}".rstrip() + "\n", err=True)

    def starting(self, name: str, done: int, total: int) -> None:
        left = f"about {_duration(self._seconds_left)} left"
        if self._seconds_needed > self._seconds_left:
            left += f" ({_duration(self._seconds_needed)} without the time limit)"
        text = f"{done:,}/{total:,} {self._unit}s, {counted(self._runs, 'run')}, {left}: {name}" if total else name
        self._bar(text, done, total)
        if self._clock() - self._last_line >= _LINE_SECONDS and not has_progress_bar():
            self._last_line = self._clock()
            write(f"Progress: {printable(text)}\n", err=True)

    def found(self, run: Run) -> None:
        run = without_secrets(run)
        if not (self._shows_findings and run.cause):
            return
        if run.location:
            # The report repeats it, and only that line is to become an annotation.
            first, *_ = finding_lines(run)
            write(printable(f"Found after {_duration(self._clock() - self._started)} at {first}") + "\n", err=True)
            return
        lines = [
            f"Found after {_duration(self._clock() - self._started)}: {run.verdict} under {run.heading}",
            *(f"  {difference.summary}" for difference in run.differences),
            f"  Cause:  {run.cause.explanation}",
        ]
        if run.settle:
            lines.append(f"  Settle: {run.settle}")
        lines += [f"  Remedy: {run.cause.remedy}", f"  Repeat: {run.repeat}", ""]
        write("".join(f"{printable(line)}\n" for line in lines), err=True)


def _duration(seconds: float) -> str:
    return f"{max(1, math.ceil(seconds))} s" if seconds < 180 else f"{round(seconds / 60)} min"
