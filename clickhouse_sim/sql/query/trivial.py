"""Recognize queries that need few or none of a table's rows: a plain LIMIT and a plain count()."""

from __future__ import annotations

from collections.abc import Mapping

from replica.sql_engine.syntax import Node, children, walk

_STRUCTURE = {"SelectWithUnionQuery", "SelectQuery", "ExpressionList", "TablesInSelectQuery"}
_TABLE = {"TablesInSelectQueryElement", "TableExpression", "TableIdentifier"}
_LIMITS = ("limit_offset", "limit_length")
_SETTINGS_THAT_NEED_ROWS = {
    *("additional_result_filter", "additional_table_filters", "exact_rows_before_limit", "final", "offset"),
    *("filter", "order", "page", "select", "sort", "optimize_trivial_count_query"),
}
_BLOCK_ROWS = 65_536  # ClickHouse reads whole blocks too, which shows in rows_before_limit_at_least


def rows_for_limit(tree: Node, settings: Mapping[str, str]) -> int | None:
    """Return how many rows suffice if the query is `SELECT columns FROM table LIMIT n`, or else None."""
    select = _plain_select(tree, settings, {"Asterisk", "Identifier", "Literal"})
    if select is None or "limit_length" not in select:
        return None
    values = [select[clause].get("value", {}) for clause in _LIMITS if clause in select]
    if any(value.get("field_type") != "UInt64" for value in values):  # negative and fractional limits need all rows
        return None
    return max(_BLOCK_ROWS, sum(int(value["value"]) for value in values))


def only_counts(tree: Node, settings: Mapping[str, str]) -> bool:
    """Return whether the query is `SELECT count() FROM table`."""
    select = _plain_select(tree, settings, {"Asterisk", "Function", "Literal"})
    return select is not None and all(
        each["type"] == "Function"
        and each["name"].lower() == "count"
        and [argument["type"] for argument in children(each, "arguments")] in ([], ["Asterisk"], ["Literal"])
        for each in children(select, "select")
    )


def _plain_select(tree: Node, settings: Mapping[str, str], expressions: set[str]) -> Node | None:
    """Return the only SELECT, if it reads one table and has no clause other than LIMIT and no other expressions."""
    nodes = list(walk(tree))
    if (
        _SETTINGS_THAT_NEED_ROWS & set(settings)
        or {each["type"] for each in nodes} - _STRUCTURE - _TABLE - expressions
    ):
        return None
    selects, tables = (
        [each for each in nodes if each["type"] == kind] for kind in ("SelectQuery", "TableExpression")
    )
    if len(selects) != 1 or [set(each) for each in tables] != [{"type", "database_and_table_name"}]:
        return None
    return selects[0] if set(selects[0]) <= {"type", "select", "tables", *_LIMITS} else None
