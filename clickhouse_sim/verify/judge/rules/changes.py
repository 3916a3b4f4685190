"""Describe what a migration has done to the rows of each table."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace

from clickhouse_sim.verify.history.tables import Contents
from clickhouse_sim.verify.judge.rules.migration import Migration, views_into
from clickhouse_sim.verify.judge.tables.keys import DEFAULT_VALUE
from clickhouse_sim.verify.report import TableChange


def table_changes(migration: Migration, lacking: Mapping[str, int]) -> Iterator[TableChange]:
    """`lacking` has the number of rows that each target lacks."""
    before, after = migration.before.contents, migration.after.contents
    new_names = {old: new for new, old in migration.run.history.origins().items() if old != new}
    for name in sorted(before.keys() | after.keys()):
        old, new = before.get(name), after.get(name)
        counts = (each.rows.total() if each else None for each in (old, new))
        change = TableChange(name, next(counts), next(counts), lacks=lacking.get(name, 0))
        if old and new:
            common = tuple(column for column in new.columns if column in old.columns)
            is_same = old.projected(common).rows == new.projected(common).rows
            dropped = tuple(column for column, successor in lost_columns(old, new).items() if not successor)
            change = replace(change, is_same=is_same, dropped_columns=dropped, unfed_from=_unfed(name, migration))
        elif new_names.get(name) in after:
            change = replace(change, renamed_to=new_names[name])
        yield change


def lost_columns(old: Contents, new: Contents) -> dict[str, str]:
    """Return the columns that had values and are gone, each with the new column that has those values, if any."""
    added = {column: new.projected((column,)).rows for column in new.columns if column not in old.columns}
    lost = {}
    for column in old.columns:
        if column not in new.columns and not all(map(DEFAULT_VALUE.fullmatch, old.distinct(column))):
            values = old.projected((column,)).rows
            lost[column] = next((name for name in added if added[name] == values), "")
    return lost


def _unfed(table: str, migration: Migration) -> tuple[str, ...]:
    """Return the tables whose rows a view passed to this one, and no view does afterwards."""
    before, after = (
        {view.source for view in views_into(table, each)} for each in (migration.before, migration.after)
    )
    return tuple(sorted(before - after))
