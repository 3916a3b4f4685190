"""Remove the credentials from a definition before anything stores it. They have no effect, as nothing connects."""

from __future__ import annotations

from clickhouse_sim.access.redaction import HIDDEN, is_secret, without_passwords
from clickhouse_sim.sql.statements.create.declared import is_declared
from replica.api.errors import SqlSyntaxError
from replica.definition.sql_engine.syntax import Node, children, parse, parse_expressions, string_node, to_sql, walk

_EXECUTED = ("query", "where", "invalidate_query")  # in SOURCE(CLICKHOUSE(…))


def remove_credentials(statement: Node) -> None:
    """Change a dictionary's source, a table's settings and a declared engine's arguments, but no expression."""
    if source := statement.get("dictionary", {}).get("source"):
        _remove_from_source(source)
    for node in walk(statement):
        settings = node.get("settings" if node["type"] == "Storage" else "settings_changes", {})
        for change in settings.get("changes", []):
            if is_secret(change["name"]):
                change["value"] = string_node(HIDDEN)["value"]
            _remove_from_text(change)
        if node["type"] == "Storage" and is_declared(node):
            for argument in children(node["engine"], "arguments"):
                pair = children(argument, "arguments")  # `name = value`, after a named collection
                if len(pair) == 2 and is_secret(pair[0].get("name", "")):
                    pair[1] = string_node(HIDDEN)
                for part in walk(argument):
                    _remove_from_text(part)
            _remove_by_position(node["engine"])


def remove_call_credentials(create: Node) -> None:
    """Change the call of `CREATE TABLE … AS s3(…)`, whose arguments can have other positions than the engine's."""
    if call := create.get("as_table_function"):
        _remove_by_position(call)


def _remove_by_position(call: Node) -> None:
    """Only the name of the engine or function determines which of its arguments is a password."""
    if not children(call, "arguments"):
        return
    try:
        if call.get("kind") == "DATABASE_ENGINE":
            hidden = parse(without_passwords(f"CREATE DATABASE d ENGINE = {to_sql(call)}"))["storage"]["engine"]
        else:
            hidden = parse_expressions(without_passwords(to_sql(call)))[0]
        call["arguments"] = hidden["arguments"]
    except SqlSyntaxError:  # what looks like a password spans several arguments
        call["arguments"]["children"] = [string_node(HIDDEN)]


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
