"""Find the values behind a false assertion: for `SELECT sum(amount) = 600 FROM totals`, the sum."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

from clickhouse_sim.access.redaction import redacted
from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.syntax import Node, children, copied, parse, to_sql, walk
from replica.protocol.plurals import counted
from replica.protocol.quoting import abbreviated

RunQuery = Callable[[str], Sequence[object]]
"""Returns the values of all rows, one row after the other. Raises ClickHouseError."""

_CONNECTIVES = ("and", "or", "xor", "not")
_COMPARISONS = (
    *("equals", "notEquals", "less", "lessOrEquals", "greater", "greaterOrEquals", "isNotDistinctFrom"),
    *("like", "notLike", "ilike", "notILike", "match", "startsWith", "endsWith"),
    *("isNull", "isNotNull", "empty", "notEmpty", "has", "hasAll", "hasAny"),
)
_MEMBERSHIPS = ("in", "notIn", "globalIn", "globalNotIn")  # the right side is a set, which cannot be selected
_WIDTH = 60


def seen_values(sql: str, run_query: RunQuery) -> str:
    """Describe the operands in the first row that is not true. Return "" if they cannot be selected."""
    with suppress(ClickHouseError):
        tree = parse(sql)
        for select in children(tree, "list_of_selects"):
            if select["type"] == "SelectQuery" and (found := _in_select(select, run_query)):
                return found
    return ""


def _in_select(select: Node, run_query: RunQuery) -> str:
    """Select the operands beside the conditions, so that both come from the same rows and aliases stay defined."""
    conditions = children(select, "select")
    keys = [key for key in children(select, "group_by") if key["type"] in ("Identifier", "Function")]
    nodes = [*keys, *(operand for condition in conditions for operand in _operands(condition))]
    operands = {node.get("alias") or to_sql(node): node for node in nodes}
    if not operands or any(node["type"].endswith(("Asterisk", "Matcher")) for node in conditions):
        return ""
    extended = copied(select)
    extended["select"]["children"] += map(_as_text, operands.values())
    values, width = run_query(to_sql(extended)), len(conditions) + len(operands)
    rows = [values[start : start + width] for start in range(0, len(values), width)]
    false = [row[len(conditions) :] for row in rows if not all(row[: len(conditions)])]
    if not false:
        return ""
    text = ", ".join(f"`{_shown(name)}` is {_shown(value)}" for name, value in zip(operands, false[0], strict=True))
    return f"{text}, in the first of {counted(len(false), 'such row')}" if false[1:] else text


def _operands(condition: Node) -> Iterator[Node]:
    """Yield what a condition compares, apart from constants. Any other expression is its own operand."""
    name = condition["name"] if condition["type"] == "Function" else ""
    arguments = children(condition, "arguments")
    if name in _CONNECTIVES:
        for argument in arguments:
            yield from _operands(argument)
        return
    compared = [condition]
    if name in _COMPARISONS:
        compared = arguments
    elif name in _MEMBERSHIPS:
        compared = arguments[:1]
    yield from (node for node in compared if not _is_literal(node))


def _is_literal(node: Node) -> bool:
    parts = (part for part in walk(node) if part["type"] not in ("Literal", "ExpressionList"))
    return all(part["type"] == "Function" and part["name"] in ("array", "tuple", "negate") for part in parts)


def _as_text(operand: Node) -> Node:
    """The server formats the value, so that it reads the same on both backends."""
    return {"type": "Function", "name": "toString", "arguments": {"type": "ExpressionList", "children": [operand]}}


def _shown(value: object) -> str:
    if value is None:
        return "NULL"
    return abbreviated(" ".join(redacted(str(value)).split()), _WIDTH) or "empty"
