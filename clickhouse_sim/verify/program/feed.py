"""The input of one run that arrives after its start: from a driver, `--more-input` or a redelivery."""

from __future__ import annotations

import math
import time

from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.history.statements import History, Statement
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.program.launch.program import Program
from clickhouse_sim.verify.program.redelivery import Redelivery

_REACTION_SECONDS = 10.0  # for a daemon to notice new input, or to connect to its source again
_POLL_SECONDS = 0.1


class Feed:
    """Only `on_fault` may be called from another thread than the program's supervisor."""

    def __init__(self, options: Options, conditions: Conditions, history: History, program: Program) -> None:
        self._options = options
        self._conditions = conditions
        self._history = history
        self._program = program
        self._redelivery: Redelivery | None = None
        if conditions.source.usual_rows:
            self._redelivery = Redelivery(options, conditions.source, history, conditions.source.usual_rows)
        self.has_more = bool(options.more_input)
        self._added_at = -math.inf
        self._has_second_start = bool(options.more_input) and not options.is_daemon

    def missing_rows(self) -> int:
        return self._redelivery.missing_rows() if self._redelivery else 0

    def on_fault(self) -> None:
        if self._redelivery:
            self._redelivery.on_disturbance()

    def on_restart(self) -> None:
        """Call while the program is down after a fault."""
        self.on_fault()
        if self.has_more and not self._has_later_fault_in_first_part():
            self.add_more()

    def _has_later_fault_in_first_part(self) -> bool:
        """New input matters most after the last batch of the first part, which may be short. A sweep waits for it."""
        fired = {hit.injection for hit in list(self._history.hits)}.difference(self._history.missed)
        return any(
            cell not in fired and 0 < cell.statement <= self._conditions.statements.first_part
            for cell in self._conditions.schedule
        )

    def add_more(self) -> None:
        self.has_more = False
        self._history.first_part = len(self._history.statements)
        self._added_at = time.monotonic()
        self._program.add_input(self._options.more_input)

    def needs_start(self) -> bool:
        """Call when the program has finished. If it must start again, prepare that and return True."""
        if self.has_failed():
            return False
        if self.has_more or self._has_second_start:
            # A job that got the input while it was down may only have finished its interrupted load.
            self._has_second_start = False
            if self.has_more:
                self.add_more()
            return True
        if not (self._redelivery and self._redelivery.needs_start()):
            return False
        while time.monotonic() < self._redelivery.deadline():
            time.sleep(_POLL_SECONDS)
            self._program.check()
        self._history.restarts += 1
        return True

    # --- the `Input` of a daemon's stop condition ----------------------------------------------------------------

    def has_failed(self) -> bool:
        return bool(self._program.driver and self._program.driver.has_failed)

    def arrives_until(self) -> float:
        traffic, driver = self._history.traffic, self._program.driver
        times = [driver.ended_at() if driver else -math.inf, traffic.recovered_at, self._added_at]
        if traffic.recovered_at < traffic.failed_at:
            times.append(traffic.failed_at + _REACTION_SECONDS)
        if not any(sent.started > self._added_at and sent.has_rows for sent in reversed(self._history.statements)):
            times.append(self._added_at + _REACTION_SECONDS)
        return max(times)

    def usual_pause(self) -> float | None:
        return self._conditions.source.longest_pause if self.missing_rows() else None

    def is_awaited(self) -> bool:
        if time.monotonic() >= self.deadline():
            return False
        self._program.extend()  # the rows that end this wait need time too
        if self.missing_rows():
            self._history.waited_since = self._history.waited_since or time.monotonic()
        return True

    def deadline(self) -> float:
        return self._redelivery.deadline() if self._redelivery else -math.inf

    def may_be_retried(self, statements: list[Statement]) -> list[Statement]:
        if self._redelivery is None:
            return statements
        return [statement for statement in statements if statement.start == self._history.restarts]
