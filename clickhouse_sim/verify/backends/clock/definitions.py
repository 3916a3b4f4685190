"""The tables, views and functions of a server, read from their CREATE statements."""

from __future__ import annotations

from collections.abc import Iterable

from clickhouse_sim.sql.context import name_at
from clickhouse_sim.sql.references import TableName, references
from replica.sql_engine.syntax import Node, children, parse, string_of, walk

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
        call = storage.get("engine", {})
        engine, arguments = call.get("name", ""), children(call, "arguments")
        self.partition_key: Node = storage.get("partition_by", {})
        if engine.endswith("MergeTree") and not storage.keys() & {"order_by", "primary_key"}:  # the old syntax
            self.partition_key = next((node for node in arguments if node["type"] == "Identifier"), {})
        self.target: TableName | None = None
        if engine in _TARGET_ARGUMENT:
            names = (string_of(node) or node.get("name", "") for node in arguments[_TARGET_ARGUMENT[engine] :][:2])
            self.target = TableName(*names)
        self.is_alias = engine == "Alias"
        if self.is_alias:
            parts = ".".join(string_of(node) or node.get("name", "") for node in arguments).split(".", 1)
            self.target = TableName(*[self.name.database, *parts][-2:])
        for target in tree.get("targets", {}).get("targets", ()):
            if target.get("table_name"):
                self.target = TableName(target.get("table_database") or self.name.database, target["table_name"])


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
