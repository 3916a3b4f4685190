"""The third rule: a target that agreed with its views, and that a migration writes, has no value but theirs.

A backfill may leave out rows on purpose. The rows that a target merely lacks are therefore no finding.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import islice

from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.history.tables import Contents, Definition, Rows, Tables
from clickhouse_sim.verify.judge.judgement import Judgement
from clickhouse_sim.verify.judge.rules.migration import (
    Migration,
    definition_of,
    reachable,
    takes_some_rows,
    views_into,
)
from clickhouse_sim.verify.judge.tables.comparison import SAMPLE_ROWS
from clickhouse_sim.verify.judge.tables.keys import DEFAULT_VALUE
from clickhouse_sim.verify.judge.tables.live_tables import upstream, views_in
from clickhouse_sim.verify.report import Cause, Difference
from clickhouse_sim.verify.statements.description import facts_of
from replica.protocol.plurals import counted, listed
from replica.protocol.quoting import abbreviated

Row = tuple[str, ...]

_ZERO_UUID_OR_ADDRESS = ("00000000-0000-0000-0000-000000000000", "::")
_RELATIVE_ERROR = 1e-6  # of a sum of Float32 in another order


@dataclass(frozen=True, slots=True)
class Rebuilt:
    """A target's rows as they are, and as its views would give them, in the columns that the views determine.

    With `has_groups`, some row of `expected` stands for several rows of the views' tables.
    """

    found: Contents
    expected: Contents
    has_groups: bool

    @property
    def lacks(self) -> int:
        """The number of expected rows that no row of the target stands for."""
        key = tuple(name for name in self.found.roles.key if name in self.found.columns)
        if self.found.unmerged and key:
            return len(self.expected.projected(key).rows.keys() - self.found.projected(key).rows.keys())
        return max(0, self.expected.rows.total() - self.found.rows.total())

    def foreign_rows(self, unfilled: Collection[str], *, may_be_partial: bool) -> Rows:
        """Return the rows that the views would not give.

        The columns `unfilled` may have their type's default. With `may_be_partial`, a group may lack some rows.
        """
        # Of the versions of a row, any may be the one that a Replacing table has kept.
        given = self.expected if self.expected.roles.sums else self.expected.unmerged or self.expected
        foreign, unused = self.found.rows - given.rows, given.rows - self.found.rows
        is_partial = may_be_partial and self.has_groups
        for row in list(foreign.elements()):
            fitting = (each for each in unused if unused[each] and self._fits(row, each, unfilled, is_partial))
            if match := next(fitting, None):
                foreign[row] -= 1
                unused[match] -= 1
        return +foreign

    def _fits(self, row: Row, expected: Row, unfilled: Collection[str], is_partial: bool) -> bool:
        roles = self.found.roles
        for name, value, wanted in zip(self.found.columns, row, expected, strict=True):
            if value == wanted or (name in unfilled and _is_default(value)):
                continue
            if name in roles.key:
                return False
            ours, theirs = _number(value), _number(wanted)
            if "." in value + wanted and math.isclose(ours, theirs, rel_tol=_RELATIVE_ERROR):
                continue
            if not is_partial or (name in roles.counters and ours > theirs >= 0):
                return False
        return True


def _is_default(value: str) -> bool:
    return bool(DEFAULT_VALUE.fullmatch(value)) or value in _ZERO_UUID_OR_ADDRESS


def _number(value: str) -> float:
    try:
        return float(value)
    except ValueError:
        return math.nan


def targets_to_rebuild(migration: Migration) -> list[str]:
    """Return the targets that have got rows or other views, if all their views read tables that store rows."""
    after, found = migration.after, []
    for table in sorted(after.contents):
        views = views_into(table, after)
        if can_be_rebuilt(table, after) and (
            is_written(table, migration) or any(view.name in migration.changed for view in views)
        ):
            found.append(table)
    return found


def can_be_rebuilt(table: str, tables: Tables) -> bool:
    views, definition = views_into(table, tables), definition_of(table, tables)
    is_stored = definition is not None and definition.engine.endswith("MergeTree") and table in tables.contents
    return is_stored and bool(views) and all(tables.shown(view.source) in tables.contents for view in views)


def is_written(table: str, migration: Migration) -> bool:
    """Return True if the table has rows that it did not have, or if an UPDATE may have filled a new column."""
    new, old = migration.after.contents[table], migration.before.contents.get(table)
    if old is None or _updates(table, migration):
        return bool(new.rows)
    common = tuple(name for name in new.columns if name in old.columns)
    return bool(new.projected(common).rows - old.projected(common).rows)


def _updates(table: str, migration: Migration) -> list[Statement]:
    statements = migration.run.history.statements
    return [sent for sent in statements if sent.mutates(table) and sent.is_update]


def follows_from_views(table: str, migration: Migration) -> bool:
    """Return True if the migration writes the target, and only from the rows that its views' tables end with.

    That is not so if it imports another table, or removes rows that a backfill has read. Nor does a view's GROUP BY
    give the same rows for each insert as for the whole table, unless the target adds them up.
    """
    run, before, after = migration.run, migration.before, migration.after
    if table in run.stated.tables or not is_written(table, migration):
        return False
    views, writers = views_into(table, after), migration.writers_of(table)
    for source in {after.shown(view.source) for view in views} & before.contents.keys():
        if after.contents[source].rows.total() < before.contents[source].rows.total():
            return False
    if not (run.is_migration or all(writer.is_copy for writer in writers)):  # a loader sends rows of its own
        return False
    depends_on_inserts = any(view.is_grouped for view in views) and not after.contents[table].roles.sums
    if depends_on_inserts and not (writers or _updates(table, migration)):
        return False
    related = _behind_views(table, migration)
    return all(related.intersection(upstream(each, before.definitions)) for each in _copied_into(table, migration))


def _behind_views(table: str, migration: Migration) -> set[str]:
    """Return the target, the tables that its views read, and all from which those have their rows."""
    after, origins = migration.after, defaultdict[str, set[str]](set)
    for name, names in migration.origins.items():
        if name != table:
            origins[name] |= names
    for tables in (migration.before, after):
        for view in views_in(tables.definitions):
            read = {after.shown(".".join(name)) for name in facts_of(view.sql).tables}
            origins[after.shown(view.target)] |= read
    return reachable([table], origins)


def _copied_into(table: str, migration: Migration) -> set[str]:
    return set(filter(migration.had_rows, migration.copied_into(table)))


def wrong_rows(table: str, rebuilt: Rebuilt, migration: Migration) -> Rows:
    """Return the foreign rows that the migration has made. Those of this or an earlier target were right then."""
    writers = [*migration.writers_of(table), *_updates(table, migration)]
    sources = upstream(table, migration.after.definitions, migration.after.shown)[1:]
    earlier = {
        name for name in _copied_into(table, migration) if name not in sources and views_into(name, migration.before)
    }
    columns = rebuilt.found.columns
    unfilled = _unfilled(table, columns, earlier, migration)
    wrong = rebuilt.foreign_rows(unfilled, may_be_partial=not writers or any(map(takes_some_rows, writers)))
    for name in sorted({table, *earlier} & migration.before.contents.keys()):
        old = migration.before.contents[name]
        common = tuple(column for column in columns if column in old.columns)
        if not common or (len(common) < len(columns) and _updates(table, migration)):
            continue
        left = old.projected(common).rows
        for row in list(wrong.elements()):
            if left[shared := tuple(row[columns.index(column)] for column in common)] > 0:
                left[shared] -= 1
                wrong[row] -= 1
    return +wrong


def _unfilled(table: str, columns: Sequence[str], earlier_targets: set[str], migration: Migration) -> set[str]:
    """Return the columns that may rightly stay at their default. In any other, a backfill has forgotten the value.

    An UPDATE leaves the other columns as they were, and a copy of an earlier target has only that one's columns.
    """
    writers = migration.writers_of(table)
    if not writers or _updates(table, migration):
        return set(columns)
    read = {migration.after.shown(name) for writer in writers for name in writer.reads}
    copied = [migration.before.contents[name] for name in read & earlier_targets]
    return {column for column in columns if any(column not in each.columns for each in copied)}


def wrong_target(table: str, rebuilt: Rebuilt, wrong: Rows, migration: Migration) -> Judgement:
    """Describe the wrong rows. They are duplicated if they are copies of right ones, or have larger totals."""
    found, expected = rebuilt.found, rebuilt.expected
    row = next(iter(wrong))
    closest = max(expected.rows, key=lambda each: _likeness(row, each, found), default=None)
    unequal = [at for at, value in enumerate(row) if closest and closest[at] != value]
    is_larger = all(
        closest and found.columns[at] in found.roles.totals and _number(row[at]) > _number(closest[at])
        for at in unequal
    )
    views = listed([view.name for view in views_into(table, migration.after)])
    if closest is None:
        why = f"{table} has {counted(wrong.total(), 'row')}, although {views} would give none."
    elif not unequal:
        why = f"{table} has {counted(wrong.total(), 'row')} more often than {views} would give them."
    else:
        values = (_values(found.columns, each, unequal) for each in (row, closest))
        why = f"{table} has a row with {next(values)}, where {views} would give {next(values)}."
    blamed, overlap = _overlap(table, migration)
    is_duplicated = closest is not None and is_larger and bool(overlap)
    remedy = overlap if is_duplicated else _as_the_view(blamed)
    remedy += f" If the difference is intended, state the right result with --assert or --expect on {table}."
    missing = expected.rows - found.rows
    difference = Difference(
        table,
        (),
        found.columns,
        expected.rows.total(),
        found.rows.total(),
        duplicated=wrong.total() if is_duplicated else 0,
        changed=0 if is_duplicated else wrong.total(),
        missing_sample=_sample(missing),
        extra_sample=_sample(wrong),
    )
    cause = Cause(
        "doubled-target" if is_duplicated else "wrong-target", why, remedy, statement=blamed.number if blamed else 0
    )
    return Judgement(Verdict.DUPLICATED if is_duplicated else Verdict.WRONG, cause, [difference])


def _likeness(row: Row, other: Row, table: Contents) -> tuple[int, int, int]:
    """Rank by the equal columns of the key, then by all equal columns, and then by equal values in any column."""
    equal = [name for name, ours, theirs in zip(table.columns, row, other, strict=True) if ours == theirs]
    return len(set(equal) & set(table.roles.key)), len(equal), (Counter(row) & Counter(other)).total()


def _values(columns: Sequence[str], row: Row, places: Sequence[int]) -> str:
    return abbreviated(", ".join(f"{columns[at]} = {row[at]}" for at in places))


def _sample(rows: Rows) -> tuple[str, ...]:
    return tuple(abbreviated("\t".join(row)) for row in islice(rows, SAMPLE_ROWS))


def _overlap(table: str, migration: Migration) -> tuple[Statement | None, str]:
    """Return the statement to correct, and a remedy if the target gets rows in two ways."""
    run, direct = migration.run, migration.writers_of(table)
    reaching = (sent for sent in run.history.statements if table in run.tables_written(sent.attempts))
    indirect = [sent for sent in reaching if sent not in direct]
    if updates := _updates(table, migration):
        return updates[-1], ""
    if not (direct or indirect):
        return None, ""
    last = (direct or indirect)[-1]
    if direct and indirect:
        return last, f"Remove {last.label}: {indirect[0].label} fills {table} through its view."
    if len(direct) > 1:
        return last, f"Remove {last.label}, or let it leave out the rows of {direct[-2].label}."
    if migration.had_rows(table):
        return last, f"Remove {last.label}, or let it leave out the rows that {table} already has from its view."
    return last, ""


def _as_the_view(blamed: Statement | None) -> str:
    remedy = f"Let {blamed.label if blamed else 'the backfill'} use the view's own expressions and WHERE."
    if blamed and blamed.is_insert:
        remedy += (
            " INSERT matches columns by position, so list them all after the table's name, in the SELECT's order."
        )
    return remedy


def unfilled_column(view: Definition, old: str, new: str, migration: Migration) -> Judgement:
    """A view fills its target by name, and ClickHouse ignores a column that the target lacks."""
    change = migration.last_change([view.target])
    why = (
        f"{view.name} still gives `{old}`, which {view.target} now calls `{new}`. Every later insert leaves that "
        "column at its default, without an error."
    )
    remedy = (
        f"Afterwards, select it AS {new}, with MODIFY QUERY on {view.name}. During the migration, pause the writers "
        f"of {view.source}, and state that with --live none."
    )
    return Judgement(Verdict.WRONG, Cause("unfilled-column", why, remedy, statement=change.number if change else 0))


def ignored_column(view: Definition, name: str, migration: Migration) -> Judgement:
    """MODIFY QUERY accepts a column that the target lacks, unlike CREATE."""
    change = migration.last_change([view.name])
    why = f"{view.name} now gives `{name}`, which {view.target} lacks. Every later insert drops it, without an error."
    remedy = f"Select it under the name that it has in {view.target}, or first add that column with ALTER TABLE."
    return Judgement(Verdict.WRONG, Cause("unfilled-column", why, remedy, statement=change.number if change else 0))
