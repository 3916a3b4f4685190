"""The tables, views and functions of a server, read from their CREATE statements."""

from __future__ import annotations

from collections.abc import Iterable

from clickhouse_sim.sql.session.context import name_at
from clickhouse_sim.sql.text.references import TableName, references
from replica.definition.sql_engine.syntax import Node, children, parse, string_of, walk

_TARGET_ARGUMENT = {"Buffer": 0, "Distributed": 1}


class Definition:
    """A table or view. A materialized view without TO also stands for its inner table.

    `ordinary` are the columns of `*`, and `trigger` is the table whose inserts a materialized view receives.
    """

    def __init__(self, tree: Node, database: str = "") -> None:
        self.name = TableName(name_at(tree, "database") or database, name_at(tree, "table"))
        declared = children(tree.get("columns_list", {}), "columns")
        self.defaults: dict[str, Node] = {column["name"]: column.get("default_expression", {}) for column in declared}
        self.kinds = {column["name"]: column.get("default_specifier") or "DEFAULT" for column in declared}
        self.ordinary = [column for column, kind in self.kinds.items() if kind == "DEFAULT"]
        self.select: Node = tree.get("select", {})
        self.is_view = bool(tree.get("is_ordinary_view"))
        self.trigger: TableName | None = None
        if tree.get("is_materialized_view") and "refresh_strategy" not in tree:
            self.trigger = next((found.name for found in references(self.select, self.name.database)), None)

        storage = next((node for node in walk(tree) if node["type"] == "Storage"), {})
        engine = storage.get("engine", {})
        self.partition_key = _partition_key(storage)
        self.is_alias = engine.get("name") == "Alias"
        self.target = _engine_target(engine, self.name.database)
        for target in tree.get("targets", {}).get("targets", ()):  # the TO of a view
            if target.get("table_name"):
                self.target = TableName(target.get("table_database") or self.name.database, target["table_name"])


def _partition_key(storage: Node) -> Node:
    """Return PARTITION BY, or the date column in the old syntax `MergeTree(date, key, 8192)`."""
    engine = storage.get("engine", {})
    key: Node = storage.get("partition_by", {})
    if engine.get("name", "").endswith("MergeTree") and not storage.keys() & {"order_by", "primary_key"}:
        key = next((node for node in children(engine, "arguments") if node["type"] == "Identifier"), {})
    return key


def _engine_target(engine: Node, database: str) -> TableName | None:
    """Return the table to which a Buffer, Distributed or Alias table in that database passes its rows."""
    kind, arguments = engine.get("name", ""), children(engine, "arguments")
    if kind in _TARGET_ARGUMENT:
        start = _TARGET_ARGUMENT[kind]
        return TableName(*map(_name_in, arguments[start : start + 2]))
    if kind == "Alias":  # Alias(table), Alias(database.table) or Alias(database, table)
        parts = ".".join(map(_name_in, arguments)).split(".", 1)
        return TableName(*parts) if len(parts) == 2 else TableName(database, parts[0])
    return None


def _name_in(argument: Node) -> str:
    return string_of(argument) or argument.get("name", "")


class Definitions:
    """Of several definitions of one name, the first applies. Raises ClickHouseError."""

    def __init__(self, statements: Iterable[str]) -> None:
        self.tables: dict[TableName, Definition] = {}
        self.functions: dict[str, Node] = {}
        for tree in map(parse, filter(None, statements)):
            if "function_core" in tree:
                self.functions.setdefault(name_at(tree, "function_name"), tree["function_core"])
            else:
                table = Definition(tree)
                self.tables.setdefault(table.name, table)
        for name, table in self.tables.items():
            if table.is_alias and table.target in self.tables:
                self.tables[name] = self.tables[table.target]

    def views(self, table: Definition) -> list[Definition]:
        """Return the materialized views that receive its inserts, under any of its names."""
        return [view for view in self.tables.values() if view.trigger and self.tables.get(view.trigger) is table]

    def targets(self, table: Definition) -> list[Definition]:
        """Return the tables that get its rows. A Distributed table can leave the database to each shard."""
        if not table.target:
            return []
        if table.target in self.tables:
            return [self.tables[table.target]]
        return [other for name, other in self.tables.items() if name.table == table.target.table and not other.target]
