"""Decide when a program that never exits has done its work: `--until-idle` and `--until`.

Stopping early hides a retry that would duplicate rows, or reports a loss that a retry would have repaired. So neither
condition holds while the daemon may be backing off, waiting for a response or starting up.
"""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Protocol

from clickhouse_sim.verify.backends import Backend
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.program.processes.start import StopCondition
from replica.api.commands import RowSource

_BACKOFF_SECONDS = 10.0
_BACKOFF_SHARE = 2 / 3  # of the timeout, which the daemon's other work must fit into as well
_LINGER_SECONDS = 10.0
LATER_STOP_SECONDS = _BACKOFF_SECONDS + _LINGER_SECONDS  # after a failure without a retry
_QUIET_SECONDS = 1.0
_QUERY_SECONDS = 0.2
_LONGEST_QUERY_PAUSE_SECONDS = 2.0
_USUAL_IDLE_SECONDS = 2.0  # without --until-idle: after the driver, and after the first part of the input


class Input(Protocol):
    """What a stop condition needs to know of the daemon's input. `Feed` supplies it."""

    has_more: bool  # `add_more` has yet to be called

    def has_failed(self) -> bool: ...

    def add_more(self) -> None: ...

    def arrives_until(self) -> float:
        """Return the time.monotonic() until which input has arrived, or may arrive."""

    def usual_pause(self) -> float | None:
        """Return how long the daemon may pause before a write, if the goal may never be reached."""

    def is_awaited(self) -> bool:
        """Call when the daemon seems to have finished. Return True if its source may still deliver rows."""

    def deadline(self) -> float:
        """Return the time at which `is_awaited` ends."""

    def may_be_retried(self, statements: list[Statement]) -> list[Statement]:
        """Leave out the statements whose repetition is up to the source."""


def stop_condition(
    options: Options,
    backend: Backend,
    statements: Sequence[Statement],
    feed: Input,
    backoff: float = 0.0,
    lingers: bool = False,
) -> StopCondition | None:
    """Return the condition for one run, or None unless the program is a daemon. It raises BadOptions.

    `statements` is the run's live list. See `ProcessConditions` for `backoff` and `lingers`.
    """
    if not options.is_daemon:
        return None
    goal = _Goal(options.until, backend) if options.until else None
    linger = options.linger + (_LINGER_SECONDS if lingers else 0.0)
    idle_seconds = options.until_idle if goal else options.until_idle or _USUAL_IDLE_SECONDS
    return _Finished(idle_seconds, goal, statements, max(backoff, _BACKOFF_SECONDS), linger, feed)


def longest_backoff(options: Options) -> float:
    return max(options.timeout * _BACKOFF_SHARE, _BACKOFF_SECONDS)


def daemon_advice(options: Options) -> Iterator[str]:
    """Announce the one wait that no estimate includes."""
    if options.is_daemon and (seconds := longest_backoff(options)) > LATER_STOP_SECONDS:
        yield (
            f"If the daemon drops a batch, verify waits {seconds:.0f} s for a retry. If its backoff is under 20 s, "
            "--timeout 30 is enough."
        )


class _Goal:
    """The query of `--until`."""

    def __init__(self, sql: str, backend: Backend) -> None:
        self._sql = sql
        self._backend = backend
        self._queried = self._caught_up_with = -math.inf
        self._pause = _QUERY_SECONDS
        self._ended_writes = 0
        self.holds_since = math.inf

    def check(self, now: float, last_write: float, writes: Sequence[Statement]) -> None:
        """Run the query if it is due. While no write ends, as during a lease or `--linger`, its pauses double."""
        ended_writes = sum(write.ended is not None for write in writes)
        if ended_writes != self._ended_writes:
            self._ended_writes, self._pause = ended_writes, _QUERY_SECONDS
        due = self._queried + self._pause
        if now < last_write + _QUERY_SECONDS:  # a daemon that still writes has rarely finished, but may never pause
            due = max(self._queried, writes[0].started) + _LONGEST_QUERY_PAUSE_SECONDS
        if now < due:
            return
        holds = self._backend.holds(self._sql)
        self._queried = time.monotonic()
        self.holds_since = min(self.holds_since, self._queried) if holds else math.inf
        if not holds and self._caught_up_with < last_write <= now - _QUIET_SECONDS:
            self._caught_up_with, self._pause = last_write, _QUERY_SECONDS
            self._backend.catch_up()
        else:
            self._pause = min(2 * self._pause, _LONGEST_QUERY_PAUSE_SECONDS)


@dataclass(eq=False)
class _Finished:
    idle_seconds: float | None
    goal: _Goal | None
    statements: Sequence[Statement]
    backoff: float
    linger: float
    feed: Input

    def __post_init__(self) -> None:
        self.has_goal = self.goal is not None
        self._met_at: dict[tuple[int, int], float] = {}  # by the daemon's progress
        self._first_start = math.inf

    def __call__(self, started: float, /) -> bool:
        feed = self.feed
        if feed.has_failed():
            return True
        if feed.has_more:  # the goal describes both parts
            if self._is_met(started, self.idle_seconds or _USUAL_IDLE_SECONDS) or self._has_stalled(started):
                feed.add_more()
            return False
        if not (self._is_met(started, self.idle_seconds) or self._has_stalled(started)) or feed.is_awaited():
            return False
        now, statements = time.monotonic(), list(self.statements)
        # Only a fault or an expected write starts the wait again, so that heartbeats cannot prolong it forever.
        faults = sum(bool(statement.fault) for statement in statements)
        expected = {statement.usual_number for statement in statements if not statement.is_read}
        return now >= self._met_at.setdefault((faults, len(expected)), now) + self.linger

    def extended(self, deadline: float, /) -> float:
        earlier = [statement for statement in list(self.statements) if (statement.ended or math.inf) < deadline]
        last_write = max((write.ended or 0.0 for write in earlier if not write.is_read), default=-math.inf)
        resumed = max(last_write + _BACKOFF_SECONDS, _retry_deadline(earlier, self.backoff), self.feed.deadline())
        return resumed + (self.idle_seconds or 0.0) + self.linger + _QUIET_SECONDS

    def _has_stalled(self, started: float) -> bool:
        """Return True if the daemon has long been silent without its first write, or short of its goal."""
        now, statements = time.monotonic(), list(self.statements)
        if (pause := self.feed.usual_pause()) is None:
            return False
        ends = (statement.ended or now for statement in statements if statement.fault or not statement.is_read)
        silent_since = max(started, self.feed.arrives_until(), *ends)
        is_silent = now >= silent_since + max(_BACKOFF_SECONDS, 2 * pause, self.idle_seconds or 0.0)
        return is_silent and now >= _retry_deadline(self.feed.may_be_retried(statements), self.backoff)

    def _is_met(self, started: float, idle_seconds: float | None) -> bool:
        """Return True if the daemon has been idle for so long, or has reached its goal.

        Neither counts before its first write, while input arrives, while it may be backing off, or just after the
        restart at `started`.
        """
        now, statements = time.monotonic(), list(self.statements)
        self._first_start = min(self._first_start, started)
        writes = [statement for statement in statements if not statement.is_read]
        last_input = self.feed.arrives_until()
        if not writes or now < max(last_input, _retry_deadline(self.feed.may_be_retried(statements), self.backoff)):
            return False
        last_write = max(last_input, *(now if write.ended is None else write.ended for write in writes))
        inserts = [write for write in writes if write.is_insert] or writes
        if inserts[-1].started < started:  # restarted: allow twice the time that the first start took to insert
            last_write = max(last_write, started + 2 * (inserts[0].started - self._first_start))
            if now < last_write + _QUIET_SECONDS:
                return False
        if idle_seconds is not None and now >= last_write + idle_seconds:
            return True
        if self.goal is None:
            return False
        self.goal.check(now, last_write, writes)
        return self._has_settled(self.goal.holds_since)

    def _has_settled(self, goal_since: float) -> bool:
        """Return True if the goal holds, and no write or retry is outstanding that could still change the rows."""
        # A write may have begun or failed during the query. Writes that always overlap must not prevent the stop.
        now, statements = time.monotonic(), list(self.statements)
        running = [statement for statement in statements if not statement.is_read and statement.ended is None]
        is_waiting = any(write.started < goal_since + _BACKOFF_SECONDS for write in running)
        # A retry may be only the first statement of a step that is repeated.
        retried_by = _retry_deadline(self.feed.may_be_retried(statements), self.backoff, _QUIET_SECONDS)
        return goal_since <= now and not is_waiting and now >= retried_by


def retries(statements: Sequence[Statement]) -> Iterator[tuple[Statement, Statement | None]]:
    """Yield each failed statement, with the successful one after which no retry is expected any more.

    From the first fault on, only a repetition counts: a daemon may queue the batch, log the error and continue.
    A statement that the server also refuses without a fault, such as a probe, is usually not repeated.
    """
    succeeded = [each for each in statements if each.ended is not None and not each.error]
    had_fault = False
    for failed in statements:
        had_fault |= bool(failed.fault)
        if failed.error and failed.ended is not None:
            if failed.fault or (had_fault and not failed.is_read):
                yield failed, _repetition(failed, [each for each in succeeded if each.started > failed.started])
            else:
                later = (
                    each for each in succeeded if each.started > failed.ended and (failed.is_read or not each.is_read)
                )
                yield failed, next(later, None)


def _repetition(failed: Statement, later: Sequence[Statement]) -> Statement | None:
    """Return the statement that repeats a failed one, or that sends the last of its rows again in other batches."""
    if whole := next((statement for statement in later if statement.repeats(failed)), None):
        return whole
    missing: dict[str, Counter[tuple[str, ...]]] = {}
    for attempt in failed.attempts:
        if attempt.options.row_source is RowSource.DATA and attempt.block.num_rows:
            missing.setdefault(attempt.table, Counter()).update(attempt.rows)
    if not missing:
        return None
    for statement in later:
        for attempt in statement.attempts:
            if attempt.table in missing:
                missing[attempt.table] -= attempt.rows
        if not any(missing.values()):
            return statement
    return None


def _retry_deadline(statements: Sequence[Statement], backoff: float, afterwards: float = 0.0) -> float:
    """Return the time until which a failure may still be retried, or `afterwards` seconds after its retry."""
    found = list(retries(statements))
    deadlines = [retry.started + afterwards for _, retry in found if retry]
    if ends := sorted(failed.ended or 0.0 for failed, retry in found if retry is None):
        last_backoff = ends[-1] - ends[-2:][0]
        deadlines.append(ends[-1] + max(backoff, 2 * last_backoff + _QUIET_SECONDS))
    return max(deadlines, default=-math.inf)
