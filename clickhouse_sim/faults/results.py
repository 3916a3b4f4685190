"""Change a query so that it returns another result that ClickHouse may return for it, without an error."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace

from clickhouse_sim.sql.query.distributed.select import TIE_BREAK
from clickhouse_sim.sql.query.select import Query
from clickhouse_sim.sql.query.sources.server_functions import own_nodes
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.query_settings import amount
from clickhouse_sim.sql.statements.create.create import DerivedCreate
from clickhouse_sim.sql.statements.insert.insert import InsertSelect
from clickhouse_sim.sql.statements.parse import Parsed
from clickhouse_sim.sql.text.references import Reference, TableName, identifier, references
from replica.definition.sql_engine.syntax import (
    Node,
    children,
    name_parts,
    parse,
    parse_expressions,
    settings_of,
    to_sql,
    walk,
)

_LIMITS = ("limit_length", "limit_offset", "limit_by")
_SEQUENCES = ("numbers", "generate_series", "generateSeries", "values")
_BY_POSITION = ("row_number", "ntile", "lag", "lead")


def queries(statement: Parsed) -> Iterator[tuple[str, Context]]:
    """Yield the SELECT of a read, an INSERT or a CREATE … AS SELECT, if the receiving server executes it."""
    if statement.on_cluster:
        return
    for step in statement.steps:
        query = step.query if isinstance(step, InsertSelect) else step
        if isinstance(query, Query) and not query.sql.startswith("EXPLAIN"):
            yield query.sql, query.context
        elif isinstance(step, DerivedCreate) and step.fill_select:
            yield step.fill_select, statement.context


def has_limit(statement: Parsed, views: Mapping[TableName, str]) -> bool:
    """Return True if the order of rows decides which of them the statement selects, or how it numbers them."""
    for sql, context in queries(statement):
        if context.is_on("limit") or context.is_on("offset"):
            return True
        if views or any(word in sql for word in (" LIMIT ", " OFFSET ", " OVER ")):
            _expand_views(tree := parse(sql), views, context.database)
            return any(map(_order_dependent, _selects(tree)))
    return False


def may_break(statement: Parsed) -> bool:
    """Return True if a timeout ends the query as though it had no more rows (ExecutionSpeedLimits.cpp)."""
    for sql, context in queries(statement):
        settings = dict(context.settings)
        if " SETTINGS " in sql:
            for select in _selects(parse(sql)):
                settings |= settings_of(select.get("settings"))
        for suffix in ("", "_leaf"):
            is_limited = amount(settings.get(f"max_execution_time{suffix}", "0")) > 0
            if is_limited and settings.get(f"timeout_overflow_mode{suffix}") == "break":
                return True
    return False


def cut_short(statement: Parsed, rows: int) -> Parsed:
    """Return the statement with only the first rows of its query."""

    def cut(tree: Node) -> None:
        for select in _outermost(tree):
            (select["limit_length"],) = parse_expressions(str(rows))
            select.pop("limit_with_ties", None)

    return _rewritten(statement, cut)


def with_ties_ordered(statement: Parsed, views: Mapping[TableName, str], *, is_reversed: bool) -> Parsed:
    """Put rows that tie in ORDER BY, or all without one, into the order in which they are read, or its reverse.

    In ClickHouse, their order depends on parts and threads. `views` has the SELECT of each view by its name.
    """
    sorting = parse(f"SELECT 1 ORDER BY rowNumberInAllBlocks() AS {TIE_BREAK} {'DESC' if is_reversed else 'ASC'}")
    tie_break = children(sorting, "list_of_selects")[0]["order_by"]

    def order(tree: Node) -> None:
        _expand_views(tree, views, statement.context.database)
        outermost = _as_one_select(tree)
        places = [(select, sort) for select in _selects(tree) for sort in _order_dependent(select)]
        sorts = [_open_sort(sort, select, tree) for select, sort in places]
        last = _open_sort(outermost, outermost, tree)
        if last and not (places and "order_by" in last):  # a second reversal would restore the order of its ties
            sorts.append(last)
        for sort in {id(sort): sort for sort in sorts if sort}.values():
            sort["order_by"] = {**tie_break, "children": [*children(sort, "order_by"), *tie_break["children"]]}

    return _rewritten(statement, order)


def _expand_views(tree: Node, views: Mapping[TableName, str], database: str) -> None:
    """Replace each view that sorts, limits or numbers its rows with its query, so that its ties can be reached."""
    for reference in list(references(tree, database)):
        if reference.name not in views or not reference.table_expression or reference.is_remote:
            continue
        (subquery,) = parse_expressions(f"({views[reference.name]})")
        _bind_parameters(subquery, reference.node)
        others = {name: select for name, select in views.items() if name != reference.name}
        _expand_views(subquery, others, reference.name.database)
        if any("order_by" in select or _order_dependent(select) for select in _selects(subquery)):
            alias = reference.node.get("alias", reference.name.table)
            _use_alias(reference, alias)
            reference.replace(subquery, alias)


def _use_alias(view: Reference, alias: str) -> None:
    """A subquery has only its alias, so replace `db.view.` and `view.` in the names of its columns."""
    nodes = list(own_nodes(view.select))
    if any(node is not view.node and _is_table_called(node, view.name.table) for node in nodes):
        return  # in a self-join, the name belongs to the other side
    for node in (node for node in nodes if node.get("type") == "Identifier"):
        parts = name_parts(node)
        if parts[:2] == [view.name.database, view.name.table]:
            node.update(identifier(alias, *parts[2:]))
        elif parts[0] == view.name.table and parts[1:]:
            node.update(identifier(alias, *parts[1:]))


def _is_table_called(node: Node, name: str) -> bool:
    is_table = node.get("type") in ("TableIdentifier", "Subquery")
    return is_table and node.get("alias", node.get("name", "").rpartition(".")[2]) == name


def _bind_parameters(view: Node, call: Node) -> None:
    pairs = (children(assignment, "arguments") for assignment in children(call, "arguments"))
    values = {pair[0].get("name"): to_sql(pair[1]) for pair in pairs if len(pair) == 2}
    for node in [node for node in walk(view) if node["type"] == "QueryParameter" and node["name"] in values]:
        if node["param_type"] != "Identifier":
            (cast,) = parse_expressions(f"CAST({values[node['name']]} AS {node.pop('param_type')})")
            node.update(cast)


def _order_dependent(select: Node) -> list[Node]:
    """Return the SELECT if it has a limit, and the windows in which the position of a row matters.

    Each call gets its own copy of a named window, because functions such as rank must still see the ties.
    """
    found = [select] if select.keys() & _LIMITS else []
    for call in own_nodes(select):
        if call.get("is_window_function") and "rank" not in call["name"].lower():
            window = call.get("window_definition") or {"parent_window_name": call.pop("window_name")}
            named = {element["name"]: element["definition"] for element in children(select, "window")}
            while parent := named.pop(window.get("parent_window_name"), None):
                del window["parent_window_name"]
                window = parent | window
            call["window_definition"] = window
            if call["name"].lower() in _BY_POSITION or window.get("frame_type") == "ROWS":
                found.append(window)
    return found


def _open_sort(sort: Node, select: Node, tree: Node) -> Node | None:
    """Return the node whose ORDER BY leaves the order of `sort` open, if any. `sort` is the SELECT or its window.

    Only a SELECT that does not group, join or partition keeps the order of its source.
    """
    if keys := children(sort, "order_by"):
        is_fixed = sort.get("order_by_all") or sort.get("limit_with_ties") or any(k.get("with_fill") for k in keys)
        return None if is_fixed else sort
    tables = [element["table_expression"] for element in children(select, "tables") if "table_expression" in element]
    is_partitioned = sort is select and any("partition_by" in node for node in own_nodes(select))
    if len(tables) > 1 or is_partitioned or select.get("group_by") or select.get("group_by_all"):
        return sort
    if not tables:
        return None
    source = tables[0].get("subquery")
    if source is None:
        name = name_parts(tables[0].get("table_function") or tables[0]["database_and_table_name"])[-1]
        if name in _SEQUENCES:
            return None
        commons = (node for node in walk(tree) if node["type"] == "WithElement" and node["name"] == name)
        source = next((common for common in commons if select not in _selects(common)), None)
        if source is None:
            return sort
    inner = _only_select(source)
    return _open_sort(inner, inner, tree) if inner else sort


def _only_select(source: Node) -> Node | None:
    """Return the SELECT of a subquery, unless it is a UNION."""
    branches = list(_outermost(next(node for node in walk(source) if "list_of_selects" in node)))
    return branches[0] if len(branches) == 1 else None


def _as_one_select(tree: Node) -> Node:
    """Put a UNION into a subquery, in place, because its branches also arrive in any order."""
    if select := _only_select(tree):
        return select
    outer = parse(f"SELECT * FROM ({to_sql(tree)})")
    tree.clear()
    tree.update(outer)
    return next(_outermost(tree))


def _selects(tree: Node) -> list[Node]:
    return [node for node in walk(tree) if node["type"] == "SelectQuery"]


def _outermost(tree: Node) -> Iterator[Node]:
    for branch in children(tree, "list_of_selects"):
        yield from [branch] if branch["type"] == "SelectQuery" else _outermost(branch)


def _rewritten(statement: Parsed, change: Callable[[Node], None]) -> Parsed:
    def changed(sql: str) -> str:
        tree = parse(sql)
        change(tree)
        return to_sql(tree)

    steps = list(statement.steps)
    for index, step in enumerate(steps):
        if isinstance(step, Query):
            steps[index] = replace(step, sql=changed(step.sql))
        elif isinstance(step, InsertSelect):
            steps[index] = replace(step, query=replace(step.query, sql=changed(step.query.sql)))
        elif isinstance(step, DerivedCreate) and step.fill_select:
            steps[index] = replace(step, fill_select=changed(step.fill_select))
    return replace(statement, steps=steps)
