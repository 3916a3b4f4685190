"""Explain wrong rows by a fault that few programs expect: a late request, another result, or their own end."""

from __future__ import annotations

from dataclasses import replace

from clickhouse_sim.faults.catalog import Effect, Kind
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import Hit, Statement
from clickhouse_sim.verify.judge.causes.remedies import copy_once, on_cluster, safe_retry, sentences, start_over
from clickhouse_sim.verify.report import Cause
from replica.api.commands import Mutate, SyncReplica


def unread_error(hit: Hit, ignored: Cause) -> Cause:
    """Add to the cause of an `ignored` error that it came under status 200, if it did."""
    if not hit.injection.fault.needs_sent_status:
        return ignored
    return Cause(
        "error-under-200",
        f"The program continued without {hit.place}, which failed after HTTP status 200 had been sent.",
        f"Check the whole response for X-ClickHouse-Exception-Code and DB::Exception. {ignored.remedy}",
    )


def still_running(seen: Observation, clean: Observation, *, after_sync: bool = False) -> Cause | None:
    """Find a request that took effect after a read or a later write, or with `after_sync` after SYNC REPLICA."""
    for hit in seen.hits:
        first = hit.statement
        if first.is_dropped or not (hit.injection.fault.is_late and first.error and first.ended):
            continue
        meanwhile = [other for other in seen.history.statements[first.number :] if other.started < first.ended]
        meanwhile = [other for other in meanwhile if not other.refusal]
        decisive = [other for other in meanwhile if _depends_on_order(first, other)]
        if after_sync:
            decisive = [other for other in meanwhile if isinstance(other.last_command, SyncReplica)]
        if decisive:
            return Cause(
                "still-running",
                f"The client got {first.error} for {hit.place}, but the server executed it only after "
                f"{decisive[-1].label}.",
                _after_late_request(seen, clean, first),
            )
    return None


def _depends_on_order(late: Statement, other: Statement) -> bool:
    """Return True if it can matter which of the two is executed first. Inserts into different tables commute."""
    if other.reads:
        return True
    if late.kind is Kind.DDL and other.is_read and other.facts.tables:
        return True  # its effect also shows in system.tables, or to EXISTS
    if other.is_read or other.shape == late.shape:
        return False
    if late.is_insert and other.is_insert and not late.reads:
        return not _targets(late).isdisjoint(_targets(other))
    return True


def _targets(insert: Statement) -> set[str]:
    return {name for attempt in insert.attempts for name in (attempt.table, *dict(attempt.parts()))}


def _after_late_request(seen: Observation, clean: Observation, late: Statement) -> str:
    if late.is_insert:  # KILL QUERY does not reach queued rows
        retry = "Retry the insert until it succeeds, without checking for its rows or sending other writes first."
        return sentences(retry, *(safe_retry(seen, clean, attempt) for attempt in late.attempts[:1]))
    if late.is_swap:
        return start_over(seen)
    if late.is_move:
        return copy_once(seen, late)
    kill = f"Give the statement a query_id. After an error, first end it with KILL QUERY{on_cluster(seen)} … SYNC"
    kill += "." if on_cluster(seen) else " and kill_throw_if_noop = 0."
    if isinstance(late.last_command, Mutate):
        return f"{kill} A recorded mutation outlives its query, so make it safe to repeat, and retry it unchecked."
    if late.uses_keeper and late.kind is Kind.CHANGE:
        return f"{kill} Then repeat it unchecked, because its log entry can still arrive. It must be safe to repeat."
    sync = "run SYSTEM SYNC REPLICA and " if seen.has_replicas and seen.has_replicated_table else ""
    return f"{kill} Only then {sync}check its effect or continue."


def other_result(seen: Observation) -> Cause | None:
    for hit in seen.hits:
        fault = hit.injection.fault
        if fault.is_in_result and not _is_last_before_restart(seen, hit.statement):
            return Cause(
                "partial-result",
                f"The program got some rows of {hit.place} and then {hit.statement.error}.",
                "Use the rows of a result only after all have arrived. After an error, discard them and read again.",
            )
        if fault.effect is Effect.CUT_RESULT:
            return Cause(
                "timeout-break",
                f"With timeout_overflow_mode = 'break', a timeout ended {hit.place} early and without an error.",
                "Set timeout_overflow_mode = 'throw', and handle TIMEOUT_EXCEEDED like other errors.",
            )
        if fault.effect is Effect.REORDER_RESULT:
            return unordered_read(hit.statement)
    return None


def _is_last_before_restart(seen: Observation, statement: Statement) -> bool:
    later = seen.history.statements[statement.number :]
    return bool(later) and later[0].start > statement.start


def unordered_read(statement: Statement) -> Cause:
    return Cause(
        "unordered-read",
        f"The result depends on an order of rows that the SQL does not determine. In {statement.label} or another "
        "query, they came in another order, as they can after a merge or on another replica.",
        "Give each query and each window (OVER) an ORDER BY that ends with a unique key, also in views.",
    )


def unreadable_checkpoint(seen: Observation) -> Cause | None:
    """Explain restarts that all fail after a kill in a rewrite."""
    if not (seen.exit.status and seen.hits and (cause := _torn_rewrite(seen.hits[-1]))):
        return None
    return replace(cause, explanation=f"{cause.explanation} Every restart then failed.")


def _torn_rewrite(hit: Hit) -> Cause | None:
    change = hit.injection.change
    if not (change and change.begins_rewrite):
        return None
    return Cause(
        "torn-checkpoint",
        f"After {hit.place}, the program was killed when it had begun to write its file {change.name!r}. A file "
        "that is opened for rewriting is empty at that moment.",
        "Write the checkpoint to a temporary file, and rename that over the old one.",
    )


def interrupted_program(seen: Observation, found: Cause) -> Cause | None:
    """Explain a restart from a checkpoint that was incomplete, or that a shutdown had advanced too far.

    `found` is the cause that the statements alone suggest.
    """
    is_skipped = found.kind in ("dropped-in-outage", "early-checkpoint", "ignored-error", "skipped-insert")
    for hit in seen.hits:
        if cause := _torn_rewrite(hit):
            return cause
        if change := hit.injection.change:
            return Cause(
                "torn-checkpoint",
                f"After {hit.place}, the program was killed between a change of its file {change.name!r} and its "
                "next change. It restarted from that state.",
                "Save the whole checkpoint in one step, such as the rename of one file. After a restart, resend a "
                "batch with the same rows and token.",
            )
        if is_skipped and hit.injection.fault.effect is Effect.STOP_PROGRAM and seen.exit.has_used_state:
            when = "in its pause after" if hit.injection.seconds else "at"
            return Cause(
                "early-checkpoint",
                f"The program got SIGTERM {when} {hit.place}. Its restart skipped rows that were not stored.",
                "Record progress only for acknowledged statements, also in a signal handler or a finally block.",
            )
    return None
