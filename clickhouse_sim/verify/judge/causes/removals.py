"""Explain wrong rows by an insert whose rows the program removed or cancelled, while its deduplication id stayed."""

from __future__ import annotations

from collections.abc import Sequence, Set

from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.judge.causes.remedies import (
    safe_retry,
    sentences,
)
from clickhouse_sim.verify.judge.deduplication import TOKEN_AFTER_DELETE
from clickhouse_sim.verify.report import Cause
from replica.api.commands import (
    PartOutcome,
)
from replica.api.fault_points import Point


def deleted_before_retry(seen: Observation, tables: Set[str] | None = None) -> Cause | None:
    """Find an insert into one of the tables that was deduplicated against rows that a statement had removed."""
    history = seen.history
    for attempt in history.attempts:
        for table in dict.fromkeys(name for name, _ in attempt.deduplicated()):
            if tables is not None and seen.tables.shown(table) not in tables:
                continue
            original = next(
                (each for each in history.attempts[: attempt.number - 1] if _has_id_of(attempt, each)), None
            )
            for removal in history.statements[original.statement if original else 0 : attempt.statement - 1]:
                if removal.deletes_from(table):
                    why = (
                        f"Insert {attempt.number} was deduplicated after {removal.label} had removed its rows from "
                        f"{seen.tables.shown(table)}. DELETE removes rows, but keeps their deduplication ids."
                    )
                    if not attempt.options.insert_deduplicate:
                        why += (
                            " This release ignores insert_deduplicate = 0, because deduplicate_insert overrides it."
                        )
                    return Cause("deleted-before-retry", why, TOKEN_AFTER_DELETE)
    return _dropped_by_cache(seen, tables)


def _dropped_by_cache(seen: Observation, tables: Set[str] | None) -> Cause | None:
    """Find an asynchronous insert that was the duplicate of an id without a znode, which names no part."""
    for attempt in seen.attempts:
        for table, part in attempt.parts():
            shown = seen.tables.shown(table)
            if attempt.options.async_insert and "" in part.known_ids.values() and (tables is None or shown in tables):
                return Cause(
                    "deleted-before-retry",
                    f"Insert {attempt.number} was deduplicated although its rows had been removed from {shown}. "
                    f"{attempt.replica} still had their id in its cache for asynchronous inserts.",
                    "Insert removed rows again with async_insert = 0, or with a new insert_deduplication_token.",
                )
    return None


def cancelled_rows(seen: Observation, clean: Observation, tables: Set[str]) -> Cause | None:
    """Find a recovery that took back the rows of an insert with another insert, and left one of the tables wrong.

    The engine decides how that is done: with the sign -1, a newer version, a deletion mark or negative amounts.
    """
    named = {seen.tables.shown(attempt.table) for attempt in seen.attempts}
    for table in sorted(tables & named) + sorted(tables - named):  # the targets of views come last
        if cause := _not_restored(seen, clean, table) or _never_stored(seen, clean, table):
            return cause
    return None


def _not_restored(seen: Observation, clean: Observation, table: str) -> Cause | None:
    for retry in seen.attempts:
        if not _is_in(seen, table, retry.deduplicated()):
            continue
        original = next(attempt for attempt in seen.attempts if _has_id_of(retry, attempt))
        if cancellation := _cancellation(seen, clean, table, original, retry):
            why = (
                f"Insert {retry.number} was deduplicated as a copy of insert {original.number}, although insert "
                f"{cancellation.number} had cancelled or replaced those rows in {table}. Their id outlives them."
            )
            return Cause("cancelled-rows", why, _only_resend(seen, clean, original))
    return None


def _never_stored(seen: Observation, clean: Observation, table: str) -> Cause | None:
    """Find a cancellation of rows that the table had not got, which therefore takes back those of the retry."""
    for failed in (attempt for attempt in seen.attempts if attempt.error):
        is_committed = seen.tables.shown(failed.table) == table and failed.times_at(Point.AFTER_COMMIT)
        if is_committed or _is_in(seen, table, failed.stored()):
            continue
        retry = next(filter(failed.has_rows_of, seen.attempts[failed.number :]), None)
        if retry and (cancellation := _cancellation(seen, clean, table, failed, retry)):
            why = (
                f"Insert {failed.number} failed before it reached {table}. Insert {cancellation.number} cancelled or "
                "replaced its rows there all the same, and so those of its retry."
            )
            return Cause("cancelled-rows", why, _only_resend(seen, clean, failed))
    return None


def _cancellation(
    seen: Observation, clean: Observation, table: str, original: Attempt, retry: Attempt
) -> Attempt | None:
    """Return an insert between the two that only a fault caused, and whose rows the table merges with theirs."""
    contents = seen.tables.contents.get(table)
    if not (contents and contents.unmerged):
        return None
    for later in seen.attempts[original.number : retry.number - 1]:
        if later.table != original.table or not _is_in(seen, table, later.stored()) or later.has_rows_of(original):
            continue
        if not _is_usual(later, clean) and _shares_key(later, original, contents.roles.key):
            return later
    return None


def _only_resend(seen: Observation, clean: Observation, original: Attempt) -> str:
    """Return the remedy for a program that cancels rows after an error.

    A new token after each cancellation is no remedy: the failed insert may be late, or missing in a view.
    """
    return sentences(
        "Do not cancel rows after an error or a restart. Only resend the same batch, which is then stored once in "
        "each table.",
        safe_retry(seen, clean, original, needs_token=not _is_usual(original, clean)),
    )


def _is_usual(attempt: Attempt, clean: Observation) -> bool:
    return any(_has_id_of(attempt, usual) for usual in clean.attempts)


def _shares_key(one: Attempt, other: Attempt, key: Sequence[str]) -> bool:
    """Compare the columns of the key that both inserts have. A view may compute all of them."""
    columns = [name for name in key if name in one.values and name in other.values]
    ours, theirs = (set(zip(*(insert.values[name] for name in columns), strict=True)) for insert in (one, other))
    return not columns or bool(ours & theirs)


def _is_in(seen: Observation, table: str, parts: Sequence[tuple[str, PartOutcome]]) -> bool:
    return any(seen.tables.shown(name) == table for name, _ in parts)


def _has_id_of(attempt: Attempt, other: Attempt) -> bool:
    return (other.table, other.token) == (attempt.table, attempt.token) and (
        bool(attempt.token) or attempt.has_rows_of(other)
    )
