"""Find inserts that were acknowledged but not stored. These need no comparison between runs."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from clickhouse_sim.verify.history.attempts import Attempt, total_rows
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.oracle.comparison import SAMPLE_ROWS
from clickhouse_sim.verify.oracle.deduplication import deduplication_steps, token_step
from clickhouse_sim.verify.report import Cause, Difference
from replica.api.commands import InsertStatus


def dropped_inserts(seen: Observation, *, retries_expected: bool) -> Iterator[tuple[Cause, Attempt]]:
    """Yield the inserts that were deduplicated although they were not retries.

    An insert that repeats both the token and the rows of an earlier one is taken to be deliberate.
    """
    attempts = seen.attempts
    for attempt in attempts:
        if not attempt.deduplicated() or is_sent_by_each_replica(seen, attempt):
            continue
        others = [each for each in attempts if each is not attempt and each.token == attempt.token]
        if attempt.token:
            others = [each for each in others if each.number < attempt.number or not each.deduplicated()]
        if attempt.token and attempt.is_flushed_as_one:  # a request that was never flushed left no id
            others = [other for other in others if other.outcome]
        equal = [each for each in others if each.table == attempt.table and attempt.has_rows_of(each)]
        if attempt.token and others and not equal:
            why = f"it has the token {attempt.token!r} of insert {others[0].number}, but other rows"
            kind = "reused-token"
        elif equal and not attempt.token and not retries_expected and not equal[0].error:
            why, kind = (
                f"it has the same rows, and so the same block id, as insert {equal[0].number}",
                "equal-batches",
            )
        elif not attempt.token and not retries_expected and not equal:
            why, kind = "its rows in one partition equal those of an earlier insert", "equal-batches"
        else:
            continue
        if attempt.outcome and not attempt.options.insert_deduplicate:
            setting = attempt.outcome.deduplication.removeprefix("on: ")
            why += f". Its insert_deduplicate = 0 is overridden by {setting}"
        remedy = token_step(seen, attempt.table)
        if kind == "equal-batches":
            remedy += " If one copy is intended, state the rows with --expect."
        yield Cause(kind, f"Insert {attempt.number} was acknowledged but dropped: {why}.", remedy), attempt


def is_sent_by_each_replica(seen: Observation, attempt: Attempt) -> bool:
    """With ON CLUSTER, each replica inserts the same rows."""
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


def unconfirmed_loss(attempts: Sequence[Attempt]) -> Cause | None:
    for each in attempts:
        if (
            each.is_unconfirmed
            and not each.error
            and (
                each.flush_error
                or (each.outcome and each.outcome.status is InsertStatus.QUEUED and not each.outcome.shards)
            )
        ):
            return Cause(
                "unconfirmed-insert",
                f"Insert {each.number} was acknowledged while it was only queued, and its flush ended with "
                f"{each.flush_error or 'a crash of the replica'}.",
                "Set wait_for_async_insert = 1, and retry an insert that fails.",
            )
    return None
