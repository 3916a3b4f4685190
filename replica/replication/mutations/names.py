"""Names in a mutation that are not plain columns: qualified columns and aliases."""

from __future__ import annotations

from collections.abc import Iterator

from replica.definition.sql_engine.syntax import Node, name_parts, subtrees, to_sql
from replica.schema import TableSchema


def drop_qualifiers(action: Node, database: str, table: str, schema: TableSchema) -> None:
    """Change `t.x` and `db.t.x` to `x` in place, unless the qualifier is also the name of a column."""
    columns = {name.partition(".")[0] for name in schema.names}
    prefixes = [each for each in ([database, table], [table]) if each[0] not in columns]
    for node in in_scope(action):
        parts = name_parts(node) if node["type"] == "Identifier" else []
        if rest := next((parts[len(each) :] for each in prefixes if parts[: len(each)] == each), None):
            node.update(name=".".join(rest), name_parts=rest)


def self_contained(expression: Node, action: Node) -> str:
    """Return SQL for one expression of an action, with the aliases that it takes from the action's others."""
    aliased = {node["alias"]: node for node in in_scope(action) if "alias" in node}
    elements = [expression]
    for element in elements:  # grows while a definition uses further aliases
        nodes = list(in_scope(element))
        for node in nodes:
            aliased.pop(node.get("alias"), None)
        used = (name_parts(node)[0] for node in nodes if node["type"] == "Identifier")
        elements += [aliased.pop(name) for name in used if name in aliased]
    if len(elements) == 1 and "alias" not in expression:
        return to_sql(expression)
    return f"tupleElement(tuple({', '.join(map(to_sql, elements))}), 1)"


def in_scope(tree: Node) -> Iterator[Node]:
    """Yield the nodes of a tree, except those inside subqueries, which have their own names."""
    waiting = [tree]
    while waiting:
        node = waiting.pop()
        if "type" in node:
            yield node
        if node.get("type") != "Subquery":
            waiting += reversed(subtrees(node))
