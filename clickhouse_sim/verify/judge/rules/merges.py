"""The fourth rule: rows that were distinct do not merge, unless the migration deletes them."""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.history.tables import Contents, Definition, Tables
from clickhouse_sim.verify.judge.judgement import Judgement
from clickhouse_sim.verify.judge.rules.migration import (
    Migration,
    definition_of,
    nodes_of,
    reachable,
    takes_some_rows,
    views_into,
)
from clickhouse_sim.verify.judge.rules.view_results import dimensions_outside_key
from clickhouse_sim.verify.report import Cause
from replica.protocol.plurals import listed

_KIND = "merged-rows"


def merged_tables(migration: Migration) -> Iterator[tuple[str, Judgement]]:
    """Yield a finding for each table in which rows have merged, and a gap if only other rows would."""
    before, after = migration.before, migration.after
    for name, contents in after.contents.items():
        new = definition_of(name, after)
        if not (new and contents.unmerged and contents.rows) or name in migration.run.stated.tables:
            continue
        if not (origin := _predecessor(new, migration)) or not (old := definition_of(origin, before)):
            continue
        earlier = before.contents[origin]
        key = earlier.roles.key if earlier.unmerged else old.key
        dropped = [column for column in key if column in contents.columns and column not in contents.roles.key]
        if earlier.unmerged and not dropped and _mode(old) == _mode(new) and set(key) <= set(contents.columns):
            continue
        if contents.roles.sums and views_into(name, after) and not earlier.roles.sums:
            continue  # a target that begins to add up its rows keeps their totals
        copies = [sent for sent in migration.writers_of(name) if sent.is_copy]
        if any(
            sent.deletes_from(each)
            for sent in migration.run.history.statements
            for each in migration.staging_for(name)
        ):
            continue
        blamed = copies[-1] if copies else migration.last_change([name])
        number, kept, given = blamed.number if blamed else 0, contents.rows.total(), _given(earlier, contents, copies)
        columns = listed(dropped) if dropped else "a column in which they differ"
        remedy = (
            f"Add {columns} to the ORDER BY of {name}. If the rows are meant to merge, state the right result with "
            f"--assert or --expect on {name}."
        )
        if kept < given:
            why = f"{name} keeps {kept:,} of {given:,} different rows, because its {_mode(new)} merges equal keys."
            yield name, Judgement(Verdict.LOST, Cause(_KIND, why, remedy, statement=number))
        elif dropped and not contents.roles.sums:
            why = (
                f"Rows of {name} that differ only in {columns} will merge. Whether it has such rows was not checked."
            )
            yield name, Judgement(Verdict.INCONCLUSIVE, Cause(_KIND, why, remedy, statement=number), gap=_KIND)


def merged_groups(migration: Migration) -> Iterator[tuple[str, Judgement]]:
    """Yield a gap for each rollup that has got a dimension which its key lacks.

    That is right only if the key determines it, as an id does a name. No row can show this.
    """
    for name in sorted(migration.after.contents.keys() - migration.run.stated.tables):
        added = _outside_key(name, migration.after) - _outside_key(name, migration.before)
        if not added:
            continue
        columns = listed(sorted(added), len(added))
        why = f"Rows of {name} that differ only in {columns} will merge, because its ORDER BY lacks that."
        if name in migration.before.definitions:
            remedy = f"Append {columns} to its key, with MODIFY ORDER BY in the ALTER that has the ADD COLUMN."
        else:
            remedy = f"Add {columns} to the ORDER BY of {name}."
        remedy += " If one key never has two values, select it with any(), and do not group by it."
        blamed = migration.last_change([name, *(view.name for view in views_into(name, migration.after))])
        cause = Cause(_KIND, why, remedy, statement=blamed.number if blamed else 0)
        yield name, Judgement(Verdict.INCONCLUSIVE, cause, gap=_KIND)


def _outside_key(table: str, tables: Tables) -> set[str]:
    contents, target = tables.contents.get(table), definition_of(table, tables)
    if not (contents and contents.roles.sums and target):
        return set()
    views = views_into(table, tables)
    return {name for view in views for name in dimensions_outside_key(view, target, contents.roles)}


def _mode(table: Definition) -> str:
    return table.engine.removeprefix("Replicated").removeprefix("Shared")


def _predecessor(table: Definition, migration: Migration) -> str:
    """Return the table that had its rows before: that of its name, or one that is dropped after the copy.

    A new name that adds rows up is a rollup, and replaces nothing.
    """
    if migration.had_rows(table.name):
        return table.name
    if migration.after.contents[table.name].roles.sums:
        return ""
    origins = reachable([table.name], migration.origins) - migration.after.contents.keys()
    return min(filter(migration.had_rows, origins), default="")


def _given(earlier: Contents, table: Contents, copies: list[Statement]) -> int:
    """Return how many different rows the table was meant to have. A copy may leave some out, or group them."""
    distinct = len(earlier.projected(table.columns).rows if not earlier.unmerged else earlier.rows)
    if copies and not any(map(_reduces, copies)):
        return distinct
    copied = {row for copy in copies for attempt in copy.attempts if not attempt.is_opaque for row in attempt.rows}
    return min(distinct, max(len(copied), len((table.unmerged or table).rows))) if copies else distinct


def _reduces(copy: Statement) -> bool:
    clauses = ("group_by", "group_by_all", "distinct")
    return takes_some_rows(copy) or any(node.get(clause) for node in nodes_of(copy) for clause in clauses)
