"""Timing helpers and the result table, which compares each measurement with a baseline."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from rich import box
from rich.console import Console
from rich.table import Table

ROUNDS = 7
_WIDTH = 120
_UNWRAPPED = 1000


@dataclass(frozen=True, slots=True)
class Row:
    """One comparison. `ratio` is above 1 where ours is the larger figure; None where there is nothing to compare.

    `larger_is_better` says how to read the ratio; None for counts that are neither.
    """

    what: str
    ours: str
    beside: str = ""
    theirs: str = ""
    ratio: float | None = None
    larger_is_better: bool | None = None
    target: float | None = None  # for the ratio

    @property
    def verdict(self) -> str:
        if self.target is None or self.ratio is None:
            return ""
        met = self.ratio >= self.target if self.larger_is_better else self.ratio <= self.target
        return f"{self.target:g}, {'met' if met else 'missed'}"


def compared(
    what: str,
    ours: float,
    beside: str,
    theirs: float | None,
    form: str,
    larger_is_better: bool | None = None,
    target: float | None = None,
) -> Row:
    """A row of two figures in one format, as `{:,.1f} s`; of ours alone when there is none of theirs."""
    if theirs is None:
        return Row(what, form.format(ours))
    return Row(what, form.format(ours), beside, form.format(theirs), ours / theirs, larger_is_better, target)


def in_turns(
    works: Sequence[Callable[[], object]],
    rounds: int = ROUNDS,
    clock: Callable[[], float] = time.perf_counter,
    chosen: Callable[[list[float]], float] = statistics.median,
) -> list[float]:
    """Median seconds of each, after one warm-up, run alternately.

    For work of this thread alone `time.thread_time` is the fairer clock: what others do meanwhile counts less. Where
    one round is short, `min` is fairer, too: others only ever add to it.
    """
    seconds: list[list[float]] = [[] for _ in works]
    for number in range(rounds + 1):
        for work, taken in zip(works, seconds, strict=True):
            started = clock()
            work()
            if number:
                taken.append(clock() - started)
    return [chosen(taken) for taken in seconds]


def show(rows: Sequence[Row], machine: str) -> None:
    """The table, on standard output."""
    table = Table(
        "benchmark",
        "result",
        "baseline",
        "baseline result",
        "ratio",
        "better",
        "target",
        title=machine,
        box=box.MARKDOWN,
    )
    for row in rows:
        ratio = "" if row.ratio is None else f"{row.ratio:,.2f}"
        better = {True: "higher", False: "lower", None: ""}[row.larger_is_better]
        table.add_row(row.what, row.ours, row.beside, row.theirs, ratio, better, row.verdict)
    console = Console()
    Console(width=max(_WIDTH, console.width) if console.is_terminal else _UNWRAPPED).print(table)
