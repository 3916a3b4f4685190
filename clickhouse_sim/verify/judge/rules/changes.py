"""Describe what a migration has done to the rows of each table."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from clickhouse_sim.verify.history.tables import Contents
from clickhouse_sim.verify.judge.rules.migration import Migration
from clickhouse_sim.verify.judge.tables.keys import DEFAULT_VALUE
from clickhouse_sim.verify.report import TableChange


def table_changes(migration: Migration, lacking: Mapping[str, int]) -> Iterator[TableChange]:
    """`lacking` has the number of rows that each target lacks."""
    before, after = migration.before.contents, migration.after.contents
    for name in sorted(before.keys() | after.keys()):
        old, new = before.get(name), after.get(name)
        counts = (each.rows.total() if each else None for each in (old, new))
        is_same, dropped = False, tuple[str, ...]()
        if old and new:
            common = tuple(column for column in new.columns if column in old.columns)
            is_same = old.projected(common).rows == new.projected(common).rows
            dropped = tuple(_dropped_columns(old, new))
        yield TableChange(name, next(counts), next(counts), is_same, dropped, lacking.get(name, 0))


def _dropped_columns(old: Contents, new: Contents) -> Iterator[str]:
    """Yield the columns that had values and are gone. One whose values a new column has was renamed."""
    added = [new.projected((column,)).rows for column in new.columns if column not in old.columns]
    for column in old.columns:
        if column in new.columns or old.projected((column,)).rows in added:
            continue
        if not all(map(DEFAULT_VALUE.fullmatch, old.distinct(column))):
            yield column
