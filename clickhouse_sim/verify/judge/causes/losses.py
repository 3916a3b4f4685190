"""Explain lost rows by what the program did after a fault hit one of its inserts."""

from __future__ import annotations

from dataclasses import replace

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.history.attempts import AFTER_A_PART, Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import Hit
from clickhouse_sim.verify.judge.causes.remedies import safe_retry, sentences
from clickhouse_sim.verify.judge.causes.shards import lost_from_queue
from clickhouse_sim.verify.judge.dropped_inserts import first_dropped_insert
from clickhouse_sim.verify.judge.gaps.safer_model import SEQUENTIAL_QUORUM
from clickhouse_sim.verify.report import Cause
from replica.api.commands import RowSource
from replica.api.errors import QueryWithSameIdIsAlreadyRunning, SessionIsLocked, UnknownStatusOfInsert

SAVED_POSITION = (
    "The saved position must not pass a row that is not yet stored. That happens with input that comes newest first, "
    "with threads, or if it is saved before the insert."
)
_BY_ACKNOWLEDGEMENT = "Count progress by acknowledged batches, not by attempts or by the rows that a SELECT finds."
_RETRY = "Retry the same insert until it succeeds."
_CONTINUED = ("dropped-in-outage", "ignored-error")
_STILL_RUNNING = (QueryWithSameIdIsAlreadyRunning.name, SessionIsLocked.name)


def cause_of_loss(seen: Observation, clean: Observation, hit: Hit) -> Cause | None:
    """Explain missing rows by what became of the insert that a fault hit. Return None if no rule fits.

    The cases in which the cluster lost acknowledged rows come first, then those in which the program left rows out.
    """
    target = hit.attempt
    if target is None:
        return first_dropped_insert(seen, retries_expected=True)
    return (
        lost_from_queue(hit)
        or _single_copy(seen, hit, target)
        or first_dropped_insert(seen, retries_expected=True)
        or _Aftermath(seen, clean, hit, target).cause()
    )


def trusted_partial_insert(seen: Observation, clean: Observation, hit: Hit) -> Cause | None:
    """Find a program that read some rows of a failed insert, and took them for all.

    For example, a job that fails after the first of two partitions resumes from the highest id in the table.
    """
    failed, position = hit.attempt, hit.injection.position
    if not failed or failed.last_point not in AFTER_A_PART:
        return None
    if any(failed.has_rows_of(later) and not later.error for later in seen.attempts[failed.number :]):
        return None
    written = seen.tables_written([failed]) | clean.tables_written(clean.attempts[position - 1 : position])
    reads = (later for later in seen.history.statements[hit.statement.number :] if later.is_read and not later.error)
    if all(written.isdisjoint(map(seen.tables.shown, read.reads)) for read in reads):
        return None
    return Cause(
        "skipped-insert",
        f"After {hit.place} had failed, the program read the table and did not send the batch again. A failed insert "
        "can be stored in only some of its partitions or views.",
        _BY_ACKNOWLEDGEMENT,
    )


def unless_exited(cause: Cause, seen: Observation, hit: Hit) -> Cause:
    """Replace a cause which says that the program continued, if it exited with an error before its next write."""
    failed, history = hit.statement, seen.history
    if cause.kind not in _CONTINUED or failed.start == history.restarts:
        return cause
    has_exited = max(history.exits, default=0) > history.hits.index(hit)
    writes = [later for later in history.statements[failed.number :] if not (later.error or later.is_read)]
    if not has_exited or any(write.start == failed.start for write in writes):
        return cause
    if not failed.is_swap:
        return _early_checkpoint(hit)
    if any(write.is_swap for write in writes):  # the cause names the rename that undid it
        return cause
    return replace(_early_checkpoint(hit), remedy=cause.remedy)  # to repeat a swap is not safe


def with_safe_retry(cause: Cause, seen: Observation, clean: Observation, hit: Hit) -> Cause:
    """Complete a remedy that asks for a retry, if that insert would not be deduplicated."""
    position = hit.injection.position
    if not 0 < position <= len(clean.attempts):
        return cause
    usual = clean.attempts[position - 1]
    failed = hit.attempt or usual
    needs_token = not failed.token and bool(failed.block.num_rows) and not failed.has_rows_of(usual)
    return replace(cause, remedy=sentences(cause.remedy, safe_retry(seen, clean, usual, needs_token=needs_token)))


def _single_copy(seen: Observation, hit: Hit, target: Attempt) -> Cause | None:
    if hit.injection.fault.effect is not Effect.LOSE_DISK:
        return None
    steps = []
    if not seen.has_replicas:
        steps.append("Add a replica.")
    if not target.paths:
        steps.append(f"Give {seen.tables.shown(target.table)} a replicated engine.")
    steps += ["Insert with insert_quorum = 2.", SEQUENTIAL_QUORUM]
    why = f"The rows of {hit.place} were acknowledged while only {target.replica} had them."
    return Cause("single-copy", why, sentences(*steps))


class _Aftermath:
    """What the program sent after a fault hit the insert `target`, and which mistake that shows.

    Without faults, a program inserts the batches A, B and C. Here the request with B is lost:

        A, B (error), C              ignored-error: it continued without a retry
        A, B (error), restart, C     early-checkpoint: it had recorded B as done
        A, B (error), B, C           no cause: it sent more rows than usual, so the loss lies elsewhere
    """

    def __init__(self, seen: Observation, clean: Observation, hit: Hit, target: Attempt) -> None:
        self._seen = seen
        self._clean = clean
        self._hit = hit
        self._target = target
        self._later_statements = seen.history.statements[hit.statement.number :]
        self._resent = [later for later in seen.attempts[target.number :] if target.has_rows_of(later)]
        self._is_select = target.options.row_source is not RowSource.DATA
        self._extra_rows = _rows_sent(seen, target.table) - _rows_sent(clean, target.table)

    def cause(self) -> Cause | None:
        """Return the cause of the first rule that fits."""
        if cause := self._trusted_running_insert() or self._killed_in_hang():
            return cause
        if self._extra_rows > 0 or self._has_repeated_select() or self._has_usual_selects():
            return None  # nothing shows that it left rows out
        return self._skipped_other_rows() or self._skipped_after_restart() or self._continued_without_it()

    def _trusted_running_insert(self) -> Cause | None:
        """Find a program that took the error "still running" for success."""
        blocked = next((later for later in self._later_statements if later.error in _STILL_RUNNING), None)
        if not (blocked and self._hit.injection.fault.outlasts_client):
            return None
        if self._resent or self._has_repeated_select():
            return None
        why = f"Statement {blocked.number} got {blocked.error} while {self._hit.place} was running."
        if self._hit.statement.is_dropped:
            return Cause("ignored-error", f"{why} The program continued, although that insert then failed.", _RETRY)
        return Cause("ignored-error", f"{why} The program continued without a successful retry.", _RETRY)

    def _killed_in_hang(self) -> Cause | None:
        """Find a restart that skipped a hanging insert. Retries in the hang do not count as rows that were sent."""
        was_killed = self._hit.injection.fault.effect is Effect.KILL_AFTER_WAIT and self._seen.exit.restarts
        if was_killed and all(retry.error for retry in self._resent):
            return _early_checkpoint(self._hit)
        return None

    def _has_repeated_select(self) -> bool:
        """Return True if it is an INSERT … SELECT whose text succeeded later, perhaps with other rows."""
        sql = self._hit.statement.sql
        return self._is_select and any(later.sql == sql and not later.error for later in self._later_statements)

    def _has_usual_selects(self) -> bool:
        """Return True if it is an INSERT … SELECT whose shape succeeded at least as often as without faults."""
        shape = self._hit.statement.shape
        return self._is_select and _successes(self._seen, shape) >= _successes(self._clean, shape) > 0

    def _skipped_other_rows(self) -> Cause | None:
        if not any(retry.table == self._target.table for retry in self._resent):
            return None
        return Cause(
            "skipped-insert",
            f"The program repeated {self._hit.place}, but then left out other rows that it sends without the fault.",
            f"{_BY_ACKNOWLEDGEMENT} Do not find the next batch by the current time.",
        )

    def _skipped_after_restart(self) -> Cause | None:
        if self._hit.injection.fault.effect is Effect.KILL_PROGRAM or self._seen.exit.restarts:
            return _early_checkpoint(self._hit)
        return None

    def _continued_without_it(self) -> Cause | None:
        """Explain a program that continued without a restart, by the response that it got."""
        history, target, insert = self._seen.history, self._target, self._hit.place
        if target.error == UnknownStatusOfInsert.name:
            why = f"The program took {target.error} for success, but {insert} was not stored completely."
            return Cause("unknown-status", why, _RETRY)
        if error := target.error or self._hit.statement.error:
            retries = history.repetitions(history.statement_of(target))
            how = "without retrying it"
            if retries and retries[0].refusal and retries[0].error:
                how = f"after its next attempt was refused with {retries[0].error}"
            return Cause("ignored-error", f"The program got {error} for {insert} and continued {how}.", _RETRY)
        if self._extra_rows == 0:
            return None
        return Cause(
            "skipped-insert",
            f"The response to {insert} was late. The program then left out rows that it sends without the fault.",
            "Send the remaining batches. A time limit must end the program with an error.",
        )


def _early_checkpoint(hit: Hit) -> Cause:
    why = f"After its restart, the program did not repeat {hit.place}, which had not been acknowledged."
    return Cause("early-checkpoint", why, SAVED_POSITION)


def _successes(seen: Observation, shape: str) -> int:
    return sum(statement.shape == shape and not statement.error for statement in seen.history.statements)


def _rows_sent(seen: Observation, table: str) -> int:
    return sum(attempt.block.num_rows for attempt in seen.attempts if attempt.table == table)
