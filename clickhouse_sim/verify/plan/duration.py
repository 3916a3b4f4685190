"""How long groups of cells take, and how to divide them so that no job has much more to do than the others."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from itertools import groupby
from statistics import median
from typing import NamedTuple

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import Injection, Schedule
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.plan.stages import Group, Purpose

_RESET_SECONDS = 0.15
_SHORTEST_RECOVERY_SECONDS = 0.25  # a client that retries the first faults may exit at the later ones
_BACKOFFS_IN_OUTAGE = 15  # four retries, each after twice the time
_SHORTEST_PART_SECONDS = 4.0
_RUNS_IN_PART = 4  # each part costs a run of its own, which should be a small share of it


class Timing(NamedTuple):
    """Of a run with brief faults: its time, their number, and the program's pause after each error."""

    seconds: float
    faults: int
    backoffs: tuple[float, ...]

    @classmethod
    def of(cls, seen: Observation) -> Timing | None:
        faults, statements = [hit.injection.fault for hit in seen.hits], seen.history.statements
        if not faults or any(fault.lasts or fault.outlasts_client for fault in faults):
            return None
        failures = (hit.statement for hit in seen.hits if hit.statement.error)
        pairs = [(failed, statements[failed.number]) for failed in failures if failed.number < len(statements)]
        backoffs = (
            retry.started - failed.ended for failed, retry in pairs if failed.ended and failed.start == retry.start
        )
        return cls(seen.exit.seconds, len(faults), tuple(backoffs))


class Durations:
    """`run_seconds` is the time of a run without faults. The runs with faults show the rest."""

    def __init__(self, options: Options, run_seconds: float) -> None:
        self._options = options
        self._run_seconds = run_seconds
        self._recoveries: list[float] = []
        self._recovery, self.backoff = _SHORTEST_RECOVERY_SECONDS, 0.0

    def add(self, timings: Iterable[Timing]) -> None:
        for timing in timings:
            self._recoveries.append(max(0.0, timing.seconds - self._run_seconds) / timing.faults)
            self._recovery = max(_SHORTEST_RECOVERY_SECONDS, median(self._recoveries))
            if timing.backoffs:
                self.backoff = max(self.backoff, median(timing.backoffs))

    def seconds(self, cells: Schedule) -> float:
        """Return the time of one run with these faults."""
        return _RESET_SECONDS + self._run_seconds + sum(self._recovery + self.wait(cell) for cell in cells)

    def wait(self, cell: Injection) -> float:
        """Return the time for which the program only waits."""
        if cell.fault.effect is Effect.DELAY:
            return self._options.delay
        if cell.fault.lasts or cell.fault.is_late:  # a late request can hold the session of its retries
            return min(self._options.outage_seconds, _BACKOFFS_IN_OUTAGE * self.backoff)
        return 0.0

    def divided(self, groups: Sequence[Group], jobs: int) -> list[Group]:
        """Divide the long sweeps and probes of a stage. The cells of one place stay together."""
        share = sum(self.seconds(group.cells) for group in groups) / jobs
        longest = max(_SHORTEST_PART_SECONDS, _RUNS_IN_PART * self._run_seconds, share / 2)
        parts = []
        for group in groups:
            places = [tuple(cells) for _, cells in groupby(group.cells, lambda cell: cell.place)]
            count = min(jobs, len(places), math.ceil(self.seconds(group.cells) / longest))
            if group.purpose not in (Purpose.PROBES, Purpose.CELLS):
                count = 1
            for part in range(count):
                chosen = places[len(places) * part // count : len(places) * (part + 1) // count]
                parts.append(Group(tuple(cell for cells in chosen for cell in cells), group.purpose))
        return parts
