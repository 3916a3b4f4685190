"""Which columns a query may use, so that the others need not be read."""

from __future__ import annotations

import difflib
from collections.abc import Collection

from replica.schema import TableSchema
from replica.sql_engine.syntax import Node, children, walk


def mentioned_names(tree: Node) -> frozenset[str]:
    """Return each run of parts of each identifier: `t.n.a` may name the column `n`, `n.a` or `a`."""
    identifiers = [node["name"].split(".") for node in walk(tree) if node["type"] == "Identifier"]
    return frozenset(
        ".".join(parts[start:end]) for parts in identifiers for end in range(len(parts) + 1) for start in range(end)
    )


def takes_all_columns(tree: Node) -> bool:
    """Return True if the query selects columns without naming them."""
    nodes = list(walk(tree))
    counted = {id(each) for node in nodes if str(node.get("name")).lower() == "count" for each in _arguments(node)}
    return any(
        (node["type"].endswith(("Asterisk", "Matcher")) and id(node) not in counted)
        or node.get("is_natural")
        or "column_aliases" in node
        for node in nodes
    )


def _arguments(call: Node) -> list[Node]:
    return children(call, "arguments")


def needed_columns(schema: TableSchema, mentioned: Collection[str]) -> list[str]:
    """Return the mentioned columns, with at least one ordinary column so that rows can be counted.

    Near misses are included, which lets the engine suggest them for a misspelled name.
    """
    unknown = [name for name in mentioned if name not in schema]
    used = {*mentioned, *(near for name in unknown for near in difflib.get_close_matches(name, schema.names, 1, 0.8))}
    names = [name for name in schema.names if name in used or name.partition(".")[0] in used]
    return names if any(name in schema.ordinary for name in names) else [schema.ordinary.names[0], *names]
