"""Find inserts that were acknowledged but not stored. These need no comparison between runs."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace

from clickhouse_sim.verify.history.attempts import Attempt, total_rows
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.judge.deduplication import deduplication_steps, token_step
from clickhouse_sim.verify.judge.tables.comparison import SAMPLE_ROWS
from clickhouse_sim.verify.report import Cause, Difference
from replica.api.commands import InsertStatus, ViewOutcome


def dropped_inserts(seen: Observation, *, retries_expected: bool) -> Iterator[tuple[Cause, Attempt]]:
    """Yield the inserts that were deduplicated although they were not retries, each with its cause.

    In each of these cases, insert 1 succeeds and insert 2 is deduplicated:

        insert 1             insert 2             result
        token a, rows 1-3    token a, rows 4-6    reused-token
        token a, rows 1-3    token a, rows 1-3    nothing: to repeat both is taken to be deliberate
        no token, rows 1-3   no token, rows 1-3   equal-batches, unless `retries_expected`
    """
    for attempt in seen.attempts:
        if not attempt.deduplicated() or is_sent_by_each_replica(seen, attempt):
            continue
        if attempt.token:
            if cause := _reused_token(seen, attempt):
                yield cause, attempt
        elif not retries_expected and (cause := _equal_batches(seen, attempt)):
            yield cause, attempt


def first_dropped_insert(seen: Observation, *, retries_expected: bool) -> Cause | None:
    """Return the cause of the first of `dropped_inserts`, if there is one."""
    return next((cause for cause, _ in dropped_inserts(seen, retries_expected=retries_expected)), None)


def _reused_token(seen: Observation, dropped: Attempt) -> Cause | None:
    """Return a cause if other inserts may have stored the token, and none of them had the same rows."""
    holders = [
        other
        for other in _others_with_token(seen, dropped)
        if other.number < dropped.number or not other.deduplicated()
    ]
    if dropped.is_flushed_as_one:  # a request that was never flushed left no id
        holders = [holder for holder in holders if holder.outcome]
    if not holders or any(_is_copy(holder, dropped) for holder in holders):
        return None
    why = f"it has the token {dropped.token!r} of insert {holders[0].number}, but other rows"
    return Cause("reused-token", _explanation(dropped, why), token_step(seen, dropped.table))


def _equal_batches(seen: Observation, dropped: Attempt) -> Cause | None:
    """Return the cause for an insert without a token, unless it is the retry of one that failed."""
    copies = [other for other in _others_with_token(seen, dropped) if _is_copy(other, dropped)]
    if not copies:
        why = "its rows in one partition equal those of an earlier insert"
    elif copies[0].error:
        return None
    else:
        why = f"it has the same rows, and so the same block id, as insert {copies[0].number}"
    remedy = f"{token_step(seen, dropped.table)} If one copy is intended, state the rows with --expect."
    return Cause("equal-batches", _explanation(dropped, why), remedy)


def _others_with_token(seen: Observation, attempt: Attempt) -> list[Attempt]:
    """Return the other inserts that have the same token, or that likewise have none."""
    return [other for other in seen.attempts if other is not attempt and other.token == attempt.token]


def _is_copy(other: Attempt, attempt: Attempt) -> bool:
    return other.table == attempt.table and attempt.has_rows_of(other)


def _explanation(dropped: Attempt, why: str) -> str:
    if dropped.outcome and not dropped.options.insert_deduplicate:
        setting = dropped.outcome.deduplication.removeprefix("on: ")
        why += f". Its insert_deduplicate = 0 is overridden by {setting}"
    return f"Insert {dropped.number} was acknowledged but dropped: {why}."


def is_sent_by_each_replica(seen: Observation, attempt: Attempt) -> bool:
    """Return True if several replicas made this insert, as with ON CLUSTER. They insert the same rows."""
    return len({copy.replica for copy in seen.history.statement_of(attempt).attempts}) > 1


def first_table(seen: Observation, dropped: Attempt) -> str:
    """Return the first table in which an insert was deduplicated."""
    return seen.tables.shown(dropped.deduplicated()[0][0])


def counted_losses(seen: Observation, dropped: Sequence[Attempt]) -> list[Difference]:
    """Count the rows that each table was sent and those that it dropped, whatever its engine does with them."""
    shown = seen.tables.shown
    found: dict[str, Difference] = {}
    for attempt in dropped:
        table = first_table(seen, attempt)
        lost = sum(part.removed_rows or part.rows for name, part in attempt.deduplicated() if shown(name) == table)
        rows = sum(part.rows for name, part in attempt.parts() if shown(name) == table)
        if attempt.is_flushed_as_one:  # the parts are those of the whole flush
            lost, rows = min(lost, attempt.block.num_rows), min(rows, attempt.block.num_rows)
        if table not in found:
            sent = total_rows(part for other in seen.attempts for name, part in other.parts() if shown(name) == table)
            sample = attempt.sample(SAMPLE_ROWS) if lost == rows else ()  # otherwise it could show stored rows
            found[table] = Difference(table, (), tuple(attempt.block.column_names), sent, sent, missing_sample=sample)
        total = found[table]
        lost = min(total.expected, total.lost + lost)
        found[table] = replace(total, found=total.expected - lost, lost=lost)
    return list(found.values())


def reliance_on_flush(seen: Observation) -> Cause | None:
    """Find a repeated insert whose effect depends on the other inserts in its flush.

    It is stored again if they change the flush's id, and they are lost if its token becomes that id.
    """
    tokens: set[tuple[str, str]] = set()
    for attempt in seen.attempts:
        repeats_token = attempt.token and (attempt.table, attempt.token) in tokens
        tokens.add((attempt.table, attempt.token))
        if not attempt.is_flushed_as_one:
            continue
        may_drop_others = repeats_token and any(part.block_id for _, part in attempt.parts())
        if may_drop_others or not all(_replaces_copies(seen, table) for table, _ in attempt.deduplicated()):
            why = (
                f"The rows are right, but this release deduplicates insert {attempt.number} only by the id of its "
                "whole flush. If other inserts share a flush, rows can be duplicated or lost."
            )
            return Cause("shared-flush", why, " ".join(deduplication_steps(seen, attempt)))
    return None


def _replaces_copies(seen: Observation, name: str) -> bool:
    table = seen.tables.contents.get(seen.tables.shown(name))
    return bool(table and table.unmerged and not (table.roles.sums or table.roles.sign))


def ignored_view_error(seen: Observation, tables: Collection[str]) -> Cause | None:
    """Find an acknowledged insert that a failed view kept from one of these tables, and that no retry completed."""
    for attempt in (attempt for attempt in seen.attempts if not attempt.error):
        ignored = [view for view in attempt.view_outcomes() if view.is_ignored]
        for view in ignored:
            behind = [each.table for each in ignored if each.views[: len(view.views)] == view.views]
            lacking = [table for table in map(seen.tables.shown, behind) if table in tables]
            error = view.failure()
            if not (error and lacking) or _has_passed(seen, attempt, view):
                continue
            return Cause(
                "ignored-view-error",
                f"Insert {attempt.number} was acknowledged although the view {view.views[-1]} failed with "
                f"{error.name}, because materialized_views_ignore_errors is on. No retry gave {lacking[0]} its rows.",
                "Set materialized_views_ignore_errors = 0, and retry an insert that fails. If the view fails again, "
                "correct the view or the rows.",
            )
    return None


def _has_passed(seen: Observation, attempt: Attempt, view: ViewOutcome) -> bool:
    """Return True if an insert of the same rows has passed through that view."""
    outcomes = (each for other in seen.attempts if _is_copy(other, attempt) for each in other.view_outcomes())
    return any(each.views == view.views and not (each.error or each.failure()) for each in outcomes)


def unconfirmed_loss(attempts: Sequence[Attempt]) -> Cause | None:
    """Find an asynchronous insert that was acknowledged, and whose flush then failed or never came."""
    for attempt in attempts:
        if not attempt.is_unconfirmed or attempt.error:
            continue
        outcome = attempt.outcome
        is_still_queued = outcome and outcome.status is InsertStatus.QUEUED and not outcome.shards
        if attempt.flush_error or is_still_queued:
            return Cause(
                "unconfirmed-insert",
                f"Insert {attempt.number} was acknowledged while it was only queued, and its flush ended with "
                f"{attempt.flush_error or 'a crash of the replica'}.",
                "Set wait_for_async_insert = 1, and retry an insert that fails.",
            )
    return None
