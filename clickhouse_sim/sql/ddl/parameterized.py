"""CREATE VIEW with `{name:Type}` placeholders. Its columns depend on the arguments, so none are stored."""

from __future__ import annotations

from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.references import table_references
from replica.api.commands import CreatePlainView
from replica.api.errors import NotImplementedInModel
from replica.definition.sql_engine.syntax import Node, to_sql, walk


def is_parameterized(tree: Node) -> bool:
    return any(node["type"] == "QueryParameter" for node in walk(tree["select"]))


def parse_parameterized_view(tree: Node, context: Context) -> CreatePlainView:
    """Raises NotImplementedInModel if a parameter names a table."""
    select = tree["select"]
    tables = tuple(dict.fromkeys((each.database, each.table) for each in table_references(select, context.database)))
    if any(not all(name) for name in tables):
        raise NotImplementedInModel("A parameter of a view cannot name a table: create a view for each table")
    return CreatePlainView(*context.table_of(tree), to_sql(select), (), tables)
