"""Remove the credentials from a definition before anything stores it. They have no effect, as nothing connects."""

from __future__ import annotations

from clickhouse_sim.access.redaction import HIDDEN, is_secret, without_passwords
from replica.api.commands import QUEUE_ENGINES
from replica.sql_engine.syntax import Node, children, string_node, walk

_EXECUTED = ("query", "where", "invalidate_query")  # in SOURCE(CLICKHOUSE(…))


def remove_credentials(statement: Node) -> None:
    """Change a dictionary's source, a table's settings and a queue engine's arguments, but no expression."""
    if source := statement.get("dictionary", {}).get("source"):
        _remove_from_source(source)
    for node in walk(statement):
        settings = node.get("settings" if node["type"] == "Storage" else "settings_changes", {})
        for change in settings.get("changes", []):
            if is_secret(change["name"]):
                change["value"] = string_node(HIDDEN)["value"]
            _remove_from_text(change)
        if node["type"] == "Storage" and node.get("engine", {}).get("name") in QUEUE_ENGINES:
            for argument in children(node["engine"], "arguments"):
                pair = children(argument, "arguments")  # `name = value`, after a named collection
                if len(pair) == 2 and is_secret(pair[0].get("name", "")):
                    pair[1] = string_node(HIDDEN)
                for part in walk(argument):
                    _remove_from_text(part)


def _remove_from_source(source: Node) -> None:
    kind = source["name"].lower()
    for pair in (node for node in walk(source) if node["type"] == "Pair"):
        key = pair["first"].lower()
        if is_secret(key) or (kind == "http" and key == "value"):  # that of a header
            pair.update(second=string_node(HIDDEN), second_with_brackets=False)
        elif kind != "clickhouse" or key not in _EXECUTED:
            _remove_from_text(pair["second"])


def _remove_from_text(literal: Node) -> None:
    """A URL can have a password, and so can `disk(…)`, which the tree holds as text."""
    if isinstance(text := literal.get("value", {}).get("value"), str):
        literal["value"]["value"] = without_passwords(text)
