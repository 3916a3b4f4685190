"""Write the statements that fill a scratch table with what a target's views make of all rows of their tables."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Sequence

from clickhouse_sim.verify.history.live_rows import quoted_name
from clickhouse_sim.verify.history.scope import VARYING_FUNCTION
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.history.tables import Definition, Roles
from clickhouse_sim.verify.judge.rules.migration import nodes_of
from replica.definition.sql_engine.syntax import (
    Node,
    children,
    copied,
    name_parts,
    parse,
    parse_expressions,
    string_of,
    to_sql,
    walk,
)
from replica.protocol.quoting import backquote

_LOWER_BOUNDS, _UPPER_BOUNDS = ("greater", "greaterOrEquals"), ("less", "lessOrEquals")
_ABOUT_SERVER = ("hostName", "hostname", "serverUUID", "getMacro", "currentUser", "queryID", "initialQueryID")
_BY_ORDER = re.compile(r"any|arg(Min|Max|And)|first_value|last_value|group(Uniq)?Array|groupConcat|topK")
_COUNT = "rows_by_chsim"


def scratch_name(target: str) -> str:
    return f"{target}_by_chsim"


def create_scratch(target: Definition) -> str:
    """Return the CREATE statement of a non-replicated table that merges rows as the target does."""
    tree = json.loads(target.tree)
    storage = next(node for node in walk(tree) if node["type"] == "Storage")
    storage["engine"]["name"] = storage["engine"]["name"].removeprefix("Replicated").removeprefix("Shared")
    empty = parse(f"CREATE TABLE IF NOT EXISTS {quoted_name(scratch_name(target.name))} (x UInt8) ENGINE = Null")
    return to_sql({**empty, "columns_list": tree["columns_list"], "storage": storage})


def fill_scratch(target: str, select: str, columns: Sequence[str]) -> str:
    names = ", ".join(map(backquote, columns))
    return f"INSERT INTO {quoted_name(scratch_name(target))} ({names}) SELECT {names} FROM ({select})"


def count_inputs(select: str) -> str:
    """Return a query for the number of rows that the result is made of, or an empty string if a subquery groups."""
    tree = copied(parse(select))
    grouping = [node for node in walk(tree) if "group_by" in node or node.get("group_by_all")]
    if not grouping:
        return f"SELECT count() FROM ({select})"
    if grouping != children(tree, "list_of_selects") or len(grouping) > 1:
        return ""
    grouping[0]["select"]["children"] += parse_expressions(f"count() AS {_COUNT}")
    return f"SELECT sum({_COUNT}) FROM ({to_sql(tree)})"


def without_cut_off(view: Definition, backfills: Sequence[Statement]) -> str:
    """Return the view's query without the bound at which it begins, since a backfill adds the rows below that.

    A bound with a plain number, such as `amount > 0`, counts only if a backfill has the opposite one.
    """
    select = copied(parse(view.sql)["select"])
    bounded = {
        name for backfill in backfills for node in nodes_of(backfill) for name in _bounded(node, _UPPER_BOUNDS)
    }
    for query in [node for node in walk(select) if node["type"] == "SelectQuery"]:
        for condition in _conjuncts(query.get("where")) + _conjuncts(query.get("prewhere")):
            names = _bounded(condition, _LOWER_BOUNDS)
            if names and (names & bounded or not any(map(_is_number, children(condition, "arguments")))):
                condition.clear()
                condition.update({"type": "Literal", "value": {"field_type": "UInt64", "value": 1}})
    return to_sql(select)


def _conjuncts(condition: Node | None) -> list[Node]:
    if not condition:
        return []
    if condition["type"] == "Function" and condition["name"] == "and":
        return [each for argument in children(condition, "arguments") for each in _conjuncts(argument)]
    return [condition]


def _bounded(node: Node, comparisons: Collection[str]) -> set[str]:
    """Return the columns of an expression that the node compares in this direction with a constant."""
    if node["type"] != "Function" or node["name"] not in (*_LOWER_BOUNDS, *_UPPER_BOUNDS):
        return set()
    left, right = map(_columns_in, children(node, "arguments"))
    if left and right:
        return left if node["name"] in comparisons and _has_query(node) else set()
    return left if node["name"] in comparisons else right


def _has_query(node: Node) -> bool:
    return any(each["type"] == "Subquery" for each in walk(node))


def _columns_in(node: Node) -> set[str]:
    return {name_parts(each)[-1] for each in walk(node) if each["type"] == "Identifier"}


def _is_number(node: Node) -> bool:
    return bool(node["type"] == "Literal" and string_of(node) is None)


def unrepeatable_columns(view: Definition) -> set[str]:
    """Return the aliases whose values depend on when or where the view runs."""
    return _aliases(view, _is_unrepeatable)


def arbitrary_columns(target: Definition, views: Sequence[Definition], roles: Roles) -> set[str]:
    """Return the columns whose value for a group depends on the order of its rows."""
    names = {name for view in views for name in _aliases(view, _depends_on_order)}
    if not roles.sums:
        return names.difference(roles.key)
    for column in _declared(target):
        is_state = column["data_type"]["name"].endswith("AggregateFunction")
        function = children(column["data_type"], "arguments")[0].get("name", "") if is_state else ""
        if _BY_ORDER.match(function) or not (is_state or column["name"] in roles.totals):
            names.add(column["name"])
    return names.difference(roles.key)


def dimensions_outside_key(view: Definition, target: Definition, roles: Roles) -> set[str]:
    """Return the columns that distinguish the view's rows, but that a merge of its target adds up or picks one of.

    Not among them are a constant, a function of the key, and a value that the view itself picks, as with `any`.
    """
    types = {column["name"]: column["data_type"]["name"] for column in _declared(target)}
    names = set()
    for query in children(parse(view.sql)["select"], "list_of_selects"):
        grouped = {name_parts(each)[-1] for each in children(query, "group_by") if each["type"] == "Identifier"}
        for expression in children(query, "select"):
            inputs = _columns_in(expression)
            name = expression.get("alias") or (min(inputs) if expression["type"] == "Identifier" else "")
            if name not in types or name in roles.key or inputs <= set(roles.key):
                continue
            is_combined = name in roles.totals or types[name].endswith("AggregateFunction")
            if name in grouped or not (is_combined or _depends_on_order(expression)):
                names.add(name)
    return names


def _depends_on_order(expression: Node) -> bool:
    return any(node["type"] == "Function" and _BY_ORDER.match(node["name"]) for node in walk(expression))


def _aliases(view: Definition, has_property: Callable[[Node], bool]) -> set[str]:
    """Return the aliases of such expressions, and of those that use them."""
    aliased = [node for node in walk(parse(view.sql)["select"]) if "alias" in node and node["type"] != "Subquery"]
    names = {node["alias"] for node in aliased if has_property(node)}
    while further := {node["alias"] for node in aliased if _columns_in(node) & names} - names:
        names |= further
    return names


def unused_columns(view: Definition, target: Definition, given: set[str]) -> set[str]:
    """Return those of the given columns that the target lacks, and that no other selected expression needs."""
    needed: set[str] = set()
    for query in children(parse(view.sql)["select"], "list_of_selects"):
        for expression in children(query, "select"):
            if "alias" in expression:
                needed |= _columns_in(expression) - {expression["alias"]}
    return given - needed - {column["name"] for column in _declared(target)}


def unrepeatable_defaults(target: Definition) -> set[str]:
    return {column["name"] for column in _declared(target) if _is_unrepeatable(column.get("default_expression"))}


def insertable_columns(target: Definition) -> set[str]:
    return {
        each["name"] for each in _declared(target) if each.get("default_specifier") not in ("MATERIALIZED", "ALIAS")
    }


def _declared(table: Definition) -> list[Node]:
    return children(parse(table.sql).get("columns_list", {}), "columns")


def _is_unrepeatable(expression: Node | None) -> bool:
    calls = (node["name"] for node in walk(expression) if node["type"] == "Function") if expression else ()
    return any(VARYING_FUNCTION.fullmatch(name) or name in _ABOUT_SERVER for name in calls)
