"""Decide how long a run waits for its source to deliver rows again.

A broker keeps the messages of a dead consumer until its session or lease expires, which takes 45 s in Kafka. If the
run ended earlier, it would report a loss that is only a delay, or miss the replay that duplicates rows. So a run
waits while some of the usual rows have not been acknowledged to the program.
"""

from __future__ import annotations

import math
import time
from collections import Counter

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.history.conditions import SourceConditions
from clickhouse_sim.verify.history.statements import History, Statement
from clickhouse_sim.verify.history.usual_rows import UsualRows
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.program.daemon import longest_backoff, retries

USUAL_LEASE_SECONDS = 45.0  # for estimates
WAIT_SECONDS = 105.0  # without --redelivery; in Kafka, a session that ends during a rebalance causes another
_MARGIN_SECONDS = 10.0


class Redelivery:
    """Follows one run with faults."""

    def __init__(self, options: Options, source: SourceConditions, history: History, usual: UsualRows) -> None:
        self._options = options
        self._source = source
        self._history = history
        self._usual = usual
        self._missing = Counter(usual.rows)
        self._stored = 0  # the usual rows that have been acknowledged, with any repetitions
        self._acknowledged: set[Statement] = set()
        self._disturbed_at = time.monotonic()  # on a busy machine, rows can also be late before any fault
        self._final_starts: set[tuple[int, int]] = set()  # the state of the run before each

    def on_disturbance(self) -> None:
        """Call at each fault, and at each restart after one."""
        self._disturbed_at = time.monotonic()

    def missing_rows(self) -> int:
        for statement in list(self._history.statements):
            if statement.ended is not None and not statement.error and statement not in self._acknowledged:
                self._acknowledged.add(statement)
                rows = self._usual.rows_in([statement])
                self._missing -= rows
                self._stored += sum(count for row, count in rows.items() if row in self._usual.rows)
        return self._missing.total()

    def deadline(self) -> float:
        """Return the time.monotonic() until which rows may still come."""
        seconds = self.seconds()
        if not seconds:
            return -math.inf
        failures = (statement.ended or 0.0 for statement in list(self._history.statements) if statement.error)
        return max(self._disturbed_at, self._history.traffic.failed_at, *failures) + seconds

    def seconds(self) -> float:
        """Return the length of the wait that the run needs now."""
        options = self._options
        if not self.missing_rows():
            if options.redelivery:
                return options.redelivery if self._may_be_unacknowledged() else 0.0
            return WAIT_SECONDS if self._awaits_part_of_batch() else 0.0
        if not options.is_daemon:
            return options.redelivery or 0.0
        seconds = 0.0
        if self._source.has_service and not options.redelivery:
            seconds = WAIT_SECONDS
        if self._may_be_backing_off():
            seconds = max(seconds, longest_backoff(options))
        if not self._source.awaits_source:
            late_rows = self._source.late_rows
            seconds = min(seconds, _MARGIN_SECONDS + 2 * late_rows) if late_rows else 0.0
        return max(seconds, options.redelivery or 0.0)

    def needs_start(self) -> bool:
        """Return True if `--redelivery` asks for another start. That is repeated for as long as it brings rows."""
        state = (self.missing_rows(), len(self._history.hits))
        if not (self._options.redelivery and self.seconds()) or state in self._final_starts:
            return False
        self._final_starts.add(state)
        return True

    def _may_be_unacknowledged(self) -> bool:
        """Return True if a fault came after an insert had succeeded, so that the source may not know of it."""
        faults = (hit.injection.fault for hit in list(self._history.hits))
        return any(fault.is_silent and (fault.hits_source or fault.ends_program) for fault in faults)

    def _awaits_part_of_batch(self) -> bool:
        """Return True if a fault came between two like requests after an insert, and no row has come again since.

        If those acknowledge one message each, the rest of the batch returns after a lease, and no block id stops it.
        A whole batch that returns needs no wait of its own, since the faults at its insert try that.
        """
        if not self._source.keeps_copies or self._stored > self._usual.rows.total():
            return False
        inserts = [statement.number for statement in list(self._history.statements) if statement.has_rows]
        for hit in list(self._history.traffic.hits):
            turn, effect = hit.exchange.turn, hit.injection.fault.effect
            is_lost = effect in (Effect.LOSE_SOURCE_REQUEST, Effect.KILL_BEFORE_SOURCE_REQUEST)
            # After the last of several batches, like requests are mostly polls.
            if is_lost and turn.occurrence == 2 and turn.after in (inserts[:-1] or inserts):
                return True
        return False

    def _may_be_backing_off(self) -> bool:
        history = self._history
        unretried = (failed for failed, retry in retries(list(history.statements)) if retry is None)
        return any(failed.start == history.restarts for failed in unretried)
