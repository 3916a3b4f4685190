"""The conditions that choose which znodes system.zookeeper lists (StorageSystemZooKeeper.cpp, `extractPath`)."""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.sql.text.references import Reference, TableName
from replica.api.errors import BadArguments
from replica.definition.sql_engine.syntax import Node, children, name_parts, string_of, subtrees

ZOOKEEPER = TableName("system", "zookeeper")


def path_expressions(reference: Reference) -> list[Node]:
    """Return the expressions and subqueries in the conditions `path = …` and `path IN …`. Raises BadArguments."""
    constants = {each["alias"] for each in children(reference.select, "with") if "alias" in each}
    where = reference.select.get("where", {"type": ""})
    found = [
        value
        for values in _compared(where, reference.node.get("alias", ZOOKEEPER.table))
        if all(_is_path(each, constants) for each in values)
        for value in values
    ]
    if not found:
        raise BadArguments(
            "SELECT from system.zookeeper needs a path condition in WHERE: path = '/like/this' or path IN (…)"
        )
    return found


def _compared(condition: Node, table: str) -> Iterator[list[Node]]:
    arguments = children(condition, "arguments")
    match condition.get("name"), arguments:
        case "and", _:
            for each in arguments:
                yield from _compared(each, table)
        case "or", _ if all(branches := [list(_compared(each, table)) for each in arguments]):
            yield [value for branch in branches for value in branch[0]]
        case "equals", [value, column] if _is_path_column(column, table):
            yield [value]
        case "equals" | "in", [column, value] if _is_path_column(column, table):
            yield _elements(value)


def _elements(node: Node) -> list[Node]:
    if node["type"] == "Literal" and isinstance(node["value"].get("value"), list):
        return [{"type": "Literal", "value": each} for each in node["value"]["value"]]
    return children(node, "arguments") if node.get("name") in ("tuple", "array") else [node]


def _is_path_column(node: Node, table: str) -> bool:
    return node["type"] == "Identifier" and name_parts(node)[-2:] in (["path"], [table, "path"])


def _is_path(node: Node, constants: set[str]) -> bool:
    return string_of(node) is not None if node["type"] == "Literal" else _is_constant(node, constants)


def _is_constant(node: Node, constants: set[str]) -> bool:
    if node["type"] == "Identifier":
        return node["name"] in constants
    return node["type"] == "Subquery" or all(_is_constant(each, constants) for each in subtrees(node))
