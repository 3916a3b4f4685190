"""Follow each insert through defaults, views and other tables, to the partitions that depend on the server's clock.

Block ids include the partition (ReplicatedMergeTreeSink.cpp), so a retry in the next period is stored again.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache

from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.sql.text.script import substitute
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.scope import CLOCK_FUNCTION, TIME_OR_DATE, Scope
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.judge.gaps.clock_values import Clock
from clickhouse_sim.verify.report import Cause
from clickhouse_sim.verify.statements.clock.definitions import Definition, Definitions
from clickhouse_sim.verify.statements.clock.lineage import UNKNOWN, Column, Lineage, by_position, first
from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.syntax import Node, children, parse

_GAP = "clock-partition"
_REMEDY = (
    "Remove that call. Use a value from the input, or one that the client computes once per batch, keeps "
    "across restarts, and sends in every row. To keep a default that is just the current time or date, send the "
    "column, and verify with times at least three days old."
)


def clock_partitions(clean: Observation, clock: Clock) -> Iterator[Cause]:
    """Yield a gap for each table of a run without faults whose partition may depend on the server's clock."""
    writes = [(write, write.scope) for write in clean.history.statements if write.scope and not write.error]
    texts = {text for write, scope in writes for text in (write.sql, *scope.definitions)}
    texts.update(*(words for _, scope in writes for words in scope.words_in_values.values()))
    if not any(map(CLOCK_FUNCTION.search, texts)):
        return
    flow = _Flow(clean, clock)
    for write, scope in writes:
        try:
            flow.follow(write, scope)
        except (ClickHouseError, RecursionError):
            if write.is_insert:
                why = f"verify cannot analyze whether {write.label} selects a partition by the server's clock."
                yield Cause(_GAP, why, "If no partition key depends on now() or the like, accept this gap.")
                break
    relevant = clean.tables.contents.keys() | clean.staging_tables()
    for table, origin in sorted(flow.partitions.items()):
        if table in relevant:
            why = (
                f"The partition of {table} may depend on {origin}. A retry in the next partition's period is then "
                "stored again, even with a token. No run can wait that long."
            )
            yield Cause(_GAP, why, _REMEDY)


class _Flow:
    """Stored values keep their origins, because a program that starts over computes them again."""

    def __init__(self, clean: Observation, clock: Clock) -> None:
        self._tables, self._clock = clean.tables, clock
        self._is_migration = clean.history.before is not None
        self._read = lru_cache(maxsize=8)(Definitions)
        self._stored: dict[TableName, dict[str, str]] = defaultdict(dict)
        self._temporary: dict[TableName, Definition] = {}
        self.partitions: dict[str, str] = {}  # the origin, by table

    def follow(self, write: Statement, scope: Scope) -> None:
        """Pass the origins of values from the tables that a statement reads to those that it writes."""
        tree, context = parse(substitute(write.sql, scope.parameters)), Context(scope.database)
        definitions = self._read(scope.definitions)
        definitions.tables = self._temporary | definitions.tables
        lineage = Lineage(definitions, self._stored, scope.database, write.label)
        match tree["type"]:
            case "CreateQuery":
                self._create(tree, lineage)
            case "InsertQuery" if write.has_rows or write.changes_session:
                name = write.attempts[0].table.split(".", 1) if "table_function" in tree else context.table_of(tree)
                if table := definitions.tables.get(TableName(*name)):
                    self._insert(write, scope, tree, table, lineage)
            case "RenameQuery":
                for pair in tree["elements"]:
                    old, new = (TableName(*context.table_of(pair, end)) for end in ("from_", "to_"))
                    self._stored[old], self._stored[new] = self._stored[new], self._stored[old]
            case "AlterQuery":  # it can move partitions from or to another table
                own = TableName(*context.table_of(tree))
                for command in children(tree, "command_list"):
                    source, target = (TableName(*context.table_of(command, end)) for end in ("from_", "to_"))
                    self._store(target if target.table else own, self._stored[source if source.table else own])

    def _create(self, tree: Node, lineage: Lineage) -> None:
        table = Definition(tree, lineage.database)
        if table.select and not (table.is_view or table.trigger):
            columns = lineage.result(table.select)
            if table.ordinary:
                columns = by_position(table.ordinary, columns)
            self._store(table.name, {column.name or UNKNOWN: column.origin for column in columns if column.origin})
        if tree.get("is_temporary") and table.ordinary:
            self._temporary[table.name] = table

    def _insert(self, write: Statement, scope: Scope, tree: Node, table: Definition, lineage: Lineage) -> None:
        listed = replace(lineage, columns=lineage.table(table.name)).selected(children(tree, "columns"))
        names = [column.name for column in listed] or table.ordinary
        if "select" in tree:
            columns = by_position(names, lineage.result(tree["select"]))
        else:
            words = (sorted(scope.words_in_values.get(position, ())) for position in range(len(names)))
            columns = list(map(Column, names, (first(map(lineage.called, called)) for called in words)))
        # A default also applies to a listed column, in a row that omits it or has NULL there.
        self._write(table, columns, [name for name in names if self._avoids_default(write, table, name)], lineage)

    def _write(self, table: Definition, given: Sequence[Column], complete: Collection[str], lineage: Lineage) -> None:
        """Follow the given columns into a table, its partition key, and the tables and views behind it.

        The defaults of the `complete` columns are not used.
        """
        origins = {name: first(c.origin for c in given if c.name in (name, UNKNOWN)) for name in table.defaults}
        has_changed = True
        while has_changed:  # defaults refer to each other in any order
            has_changed, columns = False, [Column(*pair) for pair in origins.items()]
            for name, default in table.defaults.items():
                if default and not origins[name] and name not in complete:
                    place = f"the default of `{name}` in {table.name}"
                    origins[name] = replace(lineage, place=place, columns=columns).origin(default)
                    has_changed |= bool(origins[name])
        self._store(table.name, origins)
        if origin := replace(lineage, place="its key", columns=columns).origin(table.partition_key):
            self.partitions.setdefault(self._tables.shown(str(table.name)), origin)
        definitions = lineage.definitions
        for target in definitions.targets(table):
            self._write(target, columns, set(table.ordinary) & set(target.ordinary), lineage)
        for view in definitions.views(table):
            result = replace(lineage, database=view.name.database, place=f"the view {view.name}").result(view.select)
            for target in definitions.targets(view) or [view]:
                self._write(target, result, {column.name for column in result} & set(target.ordinary), lineage)

    def _store(self, table: TableName, origins: Mapping[str, str]) -> None:
        self._stored[table] |= {column: origin for column, origin in origins.items() if origin}

    def _avoids_default(self, write: Statement, table: Definition, column: str) -> bool:
        """Return True if the insert has supplied this column, whose default is the current time.

        Old values prove that the default was not used, unless it derives another value from the time.
        """
        if not TIME_OR_DATE.fullmatch(table.defaults.get(column, {}).get("name", "")):
            return False
        times: set[str] = set()
        contents = self._tables.contents.get(self._tables.shown(str(table.name)))
        if all(attempt.fills(column) for attempt in write.attempts):
            if self._is_migration and write.is_copy:  # the stored rows may well be recent
                return True
            times.update(*(attempt.distinct[column] for attempt in write.attempts))
        elif contents and column in contents.columns:
            times = contents.distinct(column)
        return bool(times) and not any(self._clock.is_current([time]) for time in times)
