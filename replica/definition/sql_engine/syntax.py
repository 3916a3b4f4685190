"""ClickHouse's own syntax trees, as `parseQueryToJSON` returns them. Their shape belongs to the pinned version."""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import partial
from typing import Any

from replica.api.errors import BadArguments, ClickHouseError, SqlSyntaxError, TooDeepAst
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.json_arguments import hide_json_arguments, restore_json_arguments
from replica.definition.sql_engine.memo import Memo
from replica.protocol.quoting import abbreviated, escape

Node = dict[str, Any]

_ANSWERS = Memo[str | BadArguments](2**24)  # characters; the tree of a wide table has some 100,000
_ENTRY_SIZE = 300
MAX_LEVELS = 300
"""Nested calls or chained operators. Each takes three levels of JSON, of the 1,000 that Python 3.11 can parse."""

_MAX_JSON_DEPTH = 3 * MAX_LEVELS + 20  # with the statement around the expression
_NO_JSON_FORM = "AST node of type '"  # the engine names the node only in this message
_TOO_DEEP = f"the statement is nested too deeply: use at most {MAX_LEVELS} levels of calls and operators"


class NoJsonForm(BadArguments):
    """A statement is valid, but the engine cannot write one of its nodes as JSON, as in DESCRIBE or GRANT."""

    node_type = ""  # the beginning of that node's id (IAST::getID), such as DescribeQuery or "SHOW USERS query"


def parse(sql: str) -> Node:
    """Return a new tree of one statement. Raises SqlSyntaxError and NoJsonForm."""
    try:
        tree: Node = json.loads(_call("parseQueryToJSON", sql))
    except BadArguments as error:
        if not error.message.startswith(_NO_JSON_FORM):
            raise
        unwritten = NoJsonForm(error.message)
        unwritten.node_type = error.message.removeprefix(_NO_JSON_FORM).partition("'")[0]
        if unwritten.node_type == "ASTObjectTypeArgument" and (hidden := hide_json_arguments(sql)) != sql:
            return parse(hidden)
        raise unwritten from None
    except RecursionError:
        raise TooDeepAst(_TOO_DEEP) from None
    return tree


def to_sql(tree: Node) -> str:
    """Format a statement, expression, type or clause on one line."""
    try:
        return restore_json_arguments(_call("formatQueryFromJSON", json.dumps(tree, ensure_ascii=False)))
    except RecursionError:
        raise TooDeepAst(_TOO_DEEP) from None


def check_nesting(statement: Node) -> None:
    """Raise TooDeepAst unless a user's statement leaves room for the queries that are later built around it."""
    level: list[Any] = [statement]
    for _ in range(_MAX_JSON_DEPTH):
        values = (value for each in level for value in (each.values() if isinstance(each, dict) else each))
        if not (level := [value for value in values if isinstance(value, dict | list)]):
            return
    raise TooDeepAst(_TOO_DEEP)


def copied(tree: Node) -> Node:
    """Return a deep copy. `copy.deepcopy` needs twice the stack."""
    try:
        copy: Node = json.loads(json.dumps(tree))
    except RecursionError:
        raise TooDeepAst(_TOO_DEEP) from None
    return copy


def formatted(sql: str, *, one_line: bool = True) -> str:
    """Return the canonical text of any statement. Raises SqlSyntaxError."""
    return _call("formatQuerySingleLine" if one_line else "formatQuery", sql)


def parse_expressions(text: str) -> list[Node]:
    """Parse comma-separated expressions. Raises SqlSyntaxError."""
    tree = parse(f"SELECT {text}")
    first, *others = children(tree, "list_of_selects")
    if others or set(first) != {"type", "select"} or set(tree) & {"format_ast", "settings_ast", "out_file"}:
        raise SqlSyntaxError(f"{abbreviated(text)!r} is not an expression")
    return children(first, "select")


def children(node: Node, key: str) -> list[Node]:
    """Return the elements of the list node under `key`, which may be absent."""
    elements: list[Node] = node.get(key, {}).get("children", [])
    return elements


def subtrees(node: Node) -> list[Node]:
    """Return the nodes directly below a node."""
    found = []
    for value in node.values():  # a plain loop, because every statement is walked many times
        if type(value) is dict:
            if "field_type" not in value:
                found.append(value)
        elif type(value) is list:
            found += [each for each in value if type(each) is dict and "field_type" not in each]
    return found


def walk(tree: Node) -> Iterator[Node]:
    """Yield every node that has a type, parents first. A yielded node may be changed in place."""
    waiting = [tree]
    while waiting:
        node = waiting.pop()
        if "type" in node:
            yield node
        for value in reversed(node.values()):  # as `subtrees`, without a call for each node
            if type(value) is dict:
                if "field_type" not in value:
                    waiting.append(value)
            elif type(value) is list:
                waiting += [each for each in reversed(value) if type(each) is dict and "field_type" not in each]


def name_parts(identifier: Node) -> list[str]:
    return list(identifier.get("name_parts", [identifier["name"]]))


def string_node(text: str) -> Node:
    return {"type": "Literal", "value": {"field_type": "String", "value": text}}


def string_of(node: Node) -> str | None:
    """Return the value of a string literal, and None for any other node."""
    is_string = node["type"] == "Literal" and node["value"]["field_type"] == "String"
    return node["value"]["value"] if is_string else None


def settings_of(clause: Node | None) -> dict[str, str]:
    """Return the assignments of a SET or SETTINGS node as text, with strings unquoted and booleans as 0 or 1."""
    return {each["name"]: _setting_text(each["value"]) for each in (clause or {}).get("changes", [])}


def _setting_text(field: Node) -> str:
    value = field.get("value")
    if isinstance(value, str | int | float):
        return str(int(value) if isinstance(value, bool) else value)
    return to_sql({"type": "Literal", "value": field})


def _call(function: str, text: str) -> str:
    outcome = _ANSWERS.get(
        (function, text), partial(_outcome, function, text), lambda found: _ENTRY_SIZE + len(text) + len(str(found))
    )
    if isinstance(outcome, BadArguments):
        raise BadArguments(outcome.message)
    return outcome


def _evaluate(function: str, text: str) -> str:
    sql = f"SELECT {function}({{text:String}}) AS result"
    try:
        with connect() as connection:
            return connection.query(sql, "RawBLOB", {"text": escape(text)}).text
    except ClickHouseError as error:
        if error.name in ("TOO_DEEP_RECURSION", "TOO_DEEP_AST", "TOO_SLOW_PARSING"):
            raise type(error)(_TOO_DEEP) from None
        raise type(error)(error.message.partition(f": In scope SELECT {function}(")[0]) from None


def _outcome(function: str, text: str) -> str | BadArguments:
    """Also keep the fact that a statement, such as DESCRIBE or EXISTS, has no JSON form."""
    try:
        return _evaluate(function, text)
    except BadArguments as error:
        return BadArguments(error.message)  # without its traceback
