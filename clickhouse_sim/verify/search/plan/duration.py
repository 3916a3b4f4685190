"""How long groups of cells take, and how to divide them so that no job has much more to do than the others."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from itertools import groupby
from statistics import fmean
from typing import NamedTuple

from clickhouse_sim.faults.catalog import Effect, Fault
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import (
    Injection,
    Schedule,
    delay_of,
    long_outage_attempts,
    long_outage_seconds,
)
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.search.plan.stages import Group, Purpose

_RESET_SECONDS = 0.15
_SHORTEST_RECOVERY_SECONDS = 0.25  # a client that retries the first faults may exit at the later ones
_BACKOFFS_IN_OUTAGE = 15  # four retries, each after twice the time
_SHORTEST_BACKOFF_SECONDS = 0.04  # a client without a backoff needs this long for its retry on a busy machine
_LONG_WAIT_SECONDS = 2.0
_HALF_A_SECOND = 0.5
_SHORTEST_PART_SECONDS = 5.0
_RUNS_IN_PART = 4  # each part costs a run of its own, which should be a small share of it


class Timing(NamedTuple):
    """How the program has recovered from brief faults. Other jobs affect neither figure much."""

    restarts: float  # for each fault
    backoff: float  # its shortest pause after an error

    @classmethod
    def of(cls, seen: Observation) -> Timing | None:
        faults, statements = [hit.injection.fault for hit in seen.hits], seen.history.statements
        if not faults or any(map(_takes_long, faults)):
            return None
        backoffs = []
        for failed in (hit.statement for hit in seen.hits if hit.statement.number < len(statements)):
            retry = statements[failed.number]
            if failed.error and failed.ended and failed.start == retry.start:
                backoffs.append(max(0.0, retry.started - failed.ended))
        return cls(seen.exit.restarts / len(faults), min(backoffs, default=0.0))


def _takes_long(fault: Fault) -> bool:
    return fault.lasts or fault.outlasts_client or fault.ends_program or fault.hits_source


class Durations:
    """`run_seconds` is the time of a run without faults, of which the cluster has worked for `server_seconds`.

    With `waits_for_clock`, a fault awaits the next second. After a kill, the source may keep its rows for `lease`.
    """

    def __init__(
        self,
        options: Options,
        run_seconds: float,
        waits_for_clock: bool = False,
        server_seconds: float = 0.0,
        lease: float = 0.0,
    ) -> None:
        self._lease = lease
        self._core_seconds = _RESET_SECONDS + min(server_seconds, run_seconds)  # the least that any run needs
        self._options = options
        self._run_seconds = run_seconds
        self._busy_seconds = max(0.0, run_seconds - (options.until_idle or 0.0) - options.linger)
        self._clock_seconds = _HALF_A_SECOND if waits_for_clock else 0.0
        self._timings: list[Timing] = []
        self._recovery, self.backoff = _SHORTEST_RECOVERY_SECONDS, 0.0

    @property
    def is_measured(self) -> bool:
        """True once a run has shown how the program recovers."""
        return bool(self._timings)

    def add(self, timings: Iterable[Timing]) -> None:
        self._timings += timings
        if self._timings:
            self.backoff = max(timing.backoff for timing in self._timings)  # a client may retry some errors at once
            restart = fmean(timing.restarts for timing in self._timings) * self._busy_seconds
            self._recovery = max(_SHORTEST_RECOVERY_SECONDS, self.backoff + self._clock_seconds + restart)

    def seconds(self, cells: Schedule) -> float:
        """Return the time of one run with these faults."""
        return _RESET_SECONDS + self._run_seconds + sum(self._recovery + self.wait(cell) for cell in cells)

    def wait(self, cell: Injection) -> float:
        """Return the time for which the program only waits."""
        if cell.fault.effect is Effect.DELAY:
            return delay_of(cell.fault, self._options)
        if cell.fault.is_long:
            return min(long_outage_seconds(self._options), long_outage_attempts(self._options) * self.backoff)
        if cell.fault.effect is Effect.KILL_AFTER_WAIT:
            return self._options.hang_seconds + self._lease
        if cell.fault.ends_program or cell.fault.hits_source:
            return self._lease
        # A late request can hold the session of the retries, which then fail.
        if cell.fault.is_late and self.backoff > _SHORTEST_BACKOFF_SECONDS:
            return self._options.outage_seconds / 2
        if not cell.fault.lasts:
            return 0.0
        if self._lease and not self.is_measured:
            return self._options.outage_seconds  # a consumer usually backs off, or waits for its batch to come again
        return min(self._options.outage_seconds, _BACKOFFS_IN_OUTAGE * self.backoff)

    def mostly_waits(self, cells: Schedule) -> bool:
        """Return True if a run with these faults should leave its core idle for most of its time."""
        return max(map(self.wait, cells)) > max(_LONG_WAIT_SECONDS, self._run_seconds)

    def divided(self, groups: Sequence[Group], jobs: int, cores: float, later: int) -> list[Group]:
        """Divide the long sweeps and probes of a stage. The cells of one place stay together.

        Each part costs a run, so none is made shorter than the time for which the stage keeps the cores busy.
        No stage waits for a delay, which can therefore also run beside the `later` groups of the plan.
        """
        share = sum(self.seconds(group.cells) for group in groups) / jobs
        longest = max(_SHORTEST_PART_SECONDS, _RUNS_IN_PART * self._busy_seconds, share / 2)
        parts = []
        for group in groups:
            places = [tuple(cells) for _, cells in groupby(group.cells, lambda cell: cell.place)]
            seconds = self.seconds(group.cells) - self.seconds(())
            runs_beside = len(groups) + later if group.is_delay else len(groups)
            part_seconds = max(longest, runs_beside * self._core_seconds / cores)
            count = min(jobs, len(places), math.ceil(seconds / part_seconds))
            if group.purpose not in (Purpose.PROBES, Purpose.CELLS):
                count = 1
            for part in range(count):
                chosen = places[len(places) * part // count : len(places) * (part + 1) // count]
                parts.append(Group(tuple(cell for cells in chosen for cell in cells), group.purpose))
        return parts
