"""CREATE VIEW and CREATE MATERIALIZED VIEW. Table names in their SELECT are already qualified."""

from __future__ import annotations

from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.statements.create.tables import fold_arguments, parse_storing_table
from clickhouse_sim.sql.text.references import table_references
from replica.api.commands import ColumnDefinition, CreateMemoryTable, CreatePlainView, CreateView
from replica.api.errors import BadArguments, NotImplementedInModel, error_class
from replica.definition.metadata.shadow_table import normalised
from replica.definition.metadata.table_syntax import columns_of
from replica.definition.sql_engine.syntax import Node, children, to_sql

_NotSupportedInView = error_class(397, "QUERY_IS_NOT_SUPPORTED_IN_MATERIALIZED_VIEW")


def parse_materialized_view(tree: Node, context: Context) -> CreateView:
    """Return a view whose source is the leftmost table of its SELECT. Without TO, the tree must list columns."""
    tables = source_tables(tree, context)
    name, target, select = context.table_of(tree), target_of(tree, context), to_sql(tree["select"])
    if target is not None:
        columns, lenient = _declared(tree, context), context.is_on("allow_materialized_view_with_bad_select")
        return CreateView(
            *name, *target, *tables[0], select, columns, joined=tables[1:], ignores_extra_columns=lenient
        )
    inner_tree = {key: node for key, node in tree.items() if key != "comment"}
    inner_tree["storage"] = _target(tree).get("inner_engine", {})
    fold_arguments(inner_tree, context)
    inner = parse_storing_table(inner_tree, context)
    return CreateView(*name, name[0], "", *tables[0], select, inner.columns, joined=tables[1:], inner=inner)


def source_tables(tree: Node, context: Context) -> tuple[tuple[str, str], ...]:
    """Return the tables that a materialized view reads, the source first."""
    tables = _tables(tree, context)
    if not tables and tree["type"] == "CreateQuery" and "refresh_strategy" not in tree:
        raise NotImplementedInModel("The SELECT of a materialized view must read a table: use CREATE VIEW instead")
    return tables or (("", ""),)


def parse_plain_view(tree: Node, context: Context, selected: tuple[ColumnDefinition, ...] = ()) -> CreatePlainView:
    """Return a view with the columns that it lists, or else with those `selected` by its query.

    A list is not compared with the query. Each read picks the columns that it needs by name, and converts them.
    """
    columns = _declared(tree, context) or selected
    return CreatePlainView(*context.table_of(tree), to_sql(tree["select"]), columns, _tables(tree, context))


def target_of(tree: Node, context: Context) -> tuple[str, str] | None:
    """Return the table after TO, if any."""
    target = _target(tree)
    return (
        (target.get("table_database") or context.database, target["table_name"]) if target.get("table_name") else None
    )


def apply_aliases(tree: Node) -> None:
    """Move the names of `VIEW v (a, b)` into the SELECT. Raises BadArguments."""
    if aliases := children(tree, "aliases_list"):
        expressions = children(children(tree["select"], "list_of_selects")[0], "select")
        if len(aliases) != len(expressions) or any("Asterisk" in each["type"] for each in expressions):
            raise BadArguments("The view must have one column name for each expression of its SELECT, without *")
        for expression, alias in zip(expressions, aliases, strict=True):
            expression["alias"] = alias["name"]


def _target(tree: Node) -> Node:
    targets: list[Node] = tree.get("targets", {}).get("targets", [{}])
    return targets[0]


def _declared(tree: Node, context: Context) -> tuple[ColumnDefinition, ...]:
    columns = columns_of(tree)
    return columns and normalised(CreateMemoryTable(*context.table_of(tree), columns)).columns


def _tables(tree: Node, context: Context) -> tuple[tuple[str, str], ...]:
    return tuple(
        dict.fromkeys((each.database, each.table) for each in table_references(tree["select"], context.database))
    )


def check_view_select(query: Node, named: dict[str, Node] | None = None) -> None:
    """Check the SELECTs that read the inserted block (SelectQueryDescription.cpp, `checkAllowedQueries`).

    `named` has the subqueries of the enclosing WITH clauses.
    """
    if query["type"] == "Subquery":
        check_view_select(query["children"][0], named)
    elif query["type"] == "SelectWithUnionQuery":
        if any(not mode.startswith("UNION") for mode in query.get("list_of_modes", ())):
            raise _NotSupportedInView("A materialized view cannot have EXCEPT or INTERSECT: use IN or NOT IN")
        for select in children(query, "list_of_selects"):
            check_view_select(select, named)
    elif query["type"] != "SelectQuery":
        raise _NotSupportedInView("A materialized view cannot have EXCEPT or INTERSECT: use IN or NOT IN")
    elif tables := children(query, "tables"):
        source = tables[0].get("table_expression", {})
        if "prewhere" in query or source.get("final") or "sample_size" in source:
            raise _NotSupportedInView(
                "A materialized view cannot have PREWHERE, SAMPLE or FINAL on its source. "
                "It reads only the inserted block; filter that with WHERE"
            )
        own = {each["name"]: each["subquery"] for each in children(query, "with") if each["type"] == "WithElement"}
        named = {**(named or {}), **own}
        name = source.get("database_and_table_name", {}).get("name", "")
        if subquery := source.get("subquery") or named.pop(name, None):
            check_view_select(subquery, named)
