"""Change a query so that it returns another result that ClickHouse may return for it, without an error."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from dataclasses import replace

from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.ddl.create import DerivedCreate
from clickhouse_sim.sql.insert import InsertSelect
from clickhouse_sim.sql.query.distributed import TIE_BREAK
from clickhouse_sim.sql.query.server_functions import own_nodes
from clickhouse_sim.sql.query_settings import amount
from clickhouse_sim.sql.select import Query
from clickhouse_sim.sql.statements import Parsed
from replica.sql_engine.syntax import Node, children, name_parts, parse, parse_expressions, settings_of, to_sql, walk

_LIMITS = ("limit_length", "limit_offset", "limit_by")
_NUMBERING = ("row_number", "ntile")


def queries(statement: Parsed) -> Iterator[tuple[str, Context]]:
    """Yield the SELECT of a read, an INSERT or a CREATE … AS SELECT, if the receiving server executes it."""
    for step in () if statement.on_cluster else statement.steps:
        query = step.query if isinstance(step, InsertSelect) else step
        if isinstance(query, Query) and not query.sql.startswith("EXPLAIN"):
            yield query.sql, query.context
        elif isinstance(step, DerivedCreate) and step.fill_select:
            yield step.fill_select, statement.context


def has_limit(statement: Parsed) -> bool:
    """Return True if the order of rows decides which of them the statement selects, or how it numbers them."""
    texts = [sql for sql, _ in queries(statement) if any(word in sql for word in (" LIMIT ", " OFFSET ", " OVER "))]
    is_set = any(context.is_on("limit") or context.is_on("offset") for _, context in queries(statement))
    return is_set or any(_order_dependent(select) for sql in texts for select in _selects(parse(sql)))


def may_break(statement: Parsed) -> bool:
    """Return True if a timeout ends the query as though it had no more rows (ExecutionSpeedLimits.cpp)."""
    for sql, context in queries(statement):
        settings = dict(context.settings)
        for select in _selects(parse(sql)) if " SETTINGS " in sql else ():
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


def with_ties_ordered(statement: Parsed, sorted_views: Collection[str], *, is_reversed: bool) -> Parsed:
    """Put rows that tie in ORDER BY, or all without one, into the order in which they are read, or its reverse.

    In ClickHouse, their order depends on parts and threads. Rows from a sorted subquery or view keep their order.
    """
    sorting = parse(f"SELECT 1 ORDER BY rowNumberInAllBlocks() AS {TIE_BREAK} {'DESC' if is_reversed else 'ASC'}")
    tie_break = children(sorting, "list_of_selects")[0]["order_by"]

    def order(tree: Node) -> None:
        places = [(select, sort) for select in _selects(tree) for sort in _order_dependent(select)]
        places = places or [(select, select) for select in _outermost(tree)]
        for sort in [sort for select, sort in places if _has_open_order(sort, select, tree, sorted_views)]:
            sort["order_by"] = {**tie_break, "children": [*children(sort, "order_by"), *tie_break["children"]]}

    return _rewritten(statement, order)


def _order_dependent(select: Node) -> list[Node]:
    """Return the SELECT if it has a limit, and the windows in which it numbers rows.

    Each such call gets its own copy of a named window, because functions such as rank must still see the ties.
    """
    found = [select] if select.keys() & _LIMITS else []
    for call in own_nodes(select):
        if call.get("is_window_function") and call["name"].lower() in _NUMBERING:
            window = call.get("window_definition") or {"parent_window_name": call.pop("window_name")}
            named = {element["name"]: element["definition"] for element in children(select, "window")}
            while parent := named.pop(window.get("parent_window_name"), None):
                del window["parent_window_name"]
                window = parent | window
            call["window_definition"] = window
            found.append(window)
    return found


def _has_open_order(sort: Node, select: Node, tree: Node, sorted_views: Collection[str]) -> bool:
    """`sort` is the SELECT or one of its windows."""
    keys = children(sort, "order_by")
    if sort.get("order_by_all") or sort.get("limit_with_ties") or any(key.get("with_fill") for key in keys):
        return False
    sources = list(walk(select.get("tables", {})))
    tables = {name_parts(node)[-1] for node in sources if node["type"] in ("TableIdentifier", "Function")}
    if not tables - {"numbers", "one"}:
        return False
    for common in reversed([node for node in walk(tree) if node["type"] == "WithElement"]):
        if common["name"] in tables:
            sources += walk(common)
            tables.update(name_parts(node)[-1] for node in sources if node["type"] == "TableIdentifier")
    return bool(keys) or (tables.isdisjoint(sorted_views) and not any("order_by" in node for node in sources))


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
