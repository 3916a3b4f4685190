"""The second rule: where a row could be inserted through all views, a row that fits the new columns can."""

from __future__ import annotations

import json
from collections import defaultdict

from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.live_rows import quoted_name
from clickhouse_sim.verify.history.tables import Definition, Tables
from clickhouse_sim.verify.judge.judgement import Judgement, inconclusive
from clickhouse_sim.verify.judge.rules.migration import Migration, definition_of, reachable
from clickhouse_sim.verify.judge.tables.live_tables import views_in
from clickhouse_sim.verify.report import Cause
from clickhouse_sim.verify.statements.description import facts_of
from clickhouse_sim.verify.statements.typical_rows import typical_inserts
from replica.api.commands import DECLARED_ENGINES
from replica.api.errors import ClickHouseError, NotImplementedInModel, OnlyDeclared
from replica.definition.sql_engine.syntax import children
from replica.protocol.plurals import listed

_FIRST_ROW = 51  # after those that an empty table gets
# Errors that another row may not get, such as one with a UUID in its String column.
_ABOUT_VALUES = (
    "CANNOT_PARSE",
    "CANNOT_READ",
    "ARGUMENT_OUT_OF_BOUND",
    "ATTEMPT_TO_READ_AFTER_EOF",
    "BAD_ARGUMENTS",
    "CANNOT_INSERT_NULL",
    "DECIMAL_OVERFLOW",
    "FUNCTION_THROW_IF",
    "ILLEGAL_DIVISION",
    "INCORRECT_DATA",
    "SIZES_OF_ARRAYS",
    "TOO_LARGE_STRING_SIZE",
    "UNKNOWN_ELEMENT_OF_ENUM",
    "VIOLATED_CONSTRAINT",
)


def tables_to_try(migration: Migration) -> list[str]:
    """Return the tables whose inserts use something that has changed, through a view or a Distributed table."""
    after, uses = migration.after, _uses(migration)
    entrances = {view.source for view in views_in(after.definitions)} | set(after.distributed)
    found = []
    for name in sorted(entrances):
        table = definition_of(name, after)
        if table and table.engine not in DECLARED_ENGINES and changes_on_the_way(name, uses, migration):
            found.append(name)
    return found


def changes_on_the_way(table: str, uses: dict[str, set[str]], migration: Migration) -> set[str]:
    return reachable([table], uses) & migration.changed


def _uses(migration: Migration) -> dict[str, set[str]]:
    """Return, for each name, the objects that an insert into it needs next. A string may name a dictionary."""
    tables, uses = migration.after, defaultdict(set)
    known = migration.before.definitions.keys() | tables.definitions.keys()
    for name in tables.distributed:
        uses[name].add(tables.shown(name))
    for name, definitions in tables.definitions.items():
        for definition in definitions:
            facts = facts_of(definition.sql)
            uses[name].update(map(".".join, facts.tables))
            uses[name].update(f"function {function}" for function in facts.functions)
            if any(function.startswith(("dict", "joinGet")) for function in facts.functions):
                uses[name].update(other for other in known if other.partition(".")[2] in facts.strings)
            if definition.source:
                uses[definition.source].add(name)
                uses[name].add(definition.target)
                uses[name].discard(definition.source)
    return uses


def _needed_by_views(uses: dict[str, set[str]], migration: Migration) -> dict[str, set[str]]:
    """Return each view that uses something which is gone, with those names."""
    gone = migration.changed - migration.after.definitions.keys()
    needed = {view.name: gone & uses[view.name] for view in views_in(migration.after.definitions)}
    return {view: names for view, names in needed.items() if names}


def trial_inserts(table: str, tables: Tables) -> list[str]:
    """Return INSERT statements with rows that fit the table's columns."""
    return typical_inserts(table, tables.definitions, _FIRST_ROW)


def insert_of_stored_row(table: str, migration: Migration) -> str:
    """Return an INSERT of a row that the table has, unless its columns now accept values that no such row shows."""
    old, new = (definition_of(table, tables) for tables in (migration.before, migration.after))
    stored = migration.after.contents.get(migration.after.shown(table))
    if not (stored and stored.rows and new):
        return ""
    old_types, new_types = _types(old or new), _types(new)
    if any(old_types[name] != new_types[name] for name in old_types.keys() & new_types.keys()):
        return ""
    return f"INSERT INTO {quoted_name(table)} SELECT * FROM {quoted_name(table)} LIMIT 1"


def _types(table: Definition) -> dict[str, object]:
    columns = children(json.loads(table.tree).get("columns_list", {}), "columns")
    return {column["name"]: column.get("data_type") for column in columns}


def is_about_values(error: ClickHouseError) -> bool:
    return error.name.startswith(_ABOUT_VALUES)


def refused_insert(table: str, error: ClickHouseError, migration: Migration) -> Judgement:
    """Judge the error of a table that is new, or that accepted rows before. Made-up values prove nothing."""
    reason = f"{error.message.rstrip('.')} ({error.name})"
    if isinstance(error, OnlyDeclared | NotImplementedInModel):
        why = f"Whether rows can still be inserted into {table} was not checked: {reason}."
        return inconclusive("unsupported-statement", why, "Verify it on a real server, with --against.")
    uses = _uses(migration)
    changed = changes_on_the_way(table, uses, migration)
    gone = changed - migration.after.definitions.keys()
    blamed = migration.last_change(gone or changed)
    number = blamed.number if blamed else 0
    if is_about_values(error):
        why = f"A made-up row that fits the columns of {table} is refused: {reason}."
        remedy = (
            "Let its views accept every value of its columns, as toUInt64OrZero does in place of toUInt64. If such "
            "values never occur, add a typical row to --schema."
        )
        return Judgement(Verdict.INCONCLUSIVE, Cause("live-rows", why, remedy, statement=number), gap="live-rows")
    why = f"After the migration, an insert into {table} fails: {reason}."
    if gone and (needed := _needed_by_views(uses, migration)):
        views, tables = sorted(needed), sorted(set().union(*needed.values()))
        remedy = f"Keep {listed(tables, len(tables))}, or first drop {listed(views, len(views))}."
    else:
        remedy = (
            "Make the view fit the columns that it reads and writes: change it in the same migration, with "
            "ALTER TABLE … MODIFY QUERY, or keep their names and types."
        )
    return Judgement(Verdict.LOST, Cause("refused-insert", why, remedy, statement=number))
