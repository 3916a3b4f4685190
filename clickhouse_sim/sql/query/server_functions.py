"""Replace functions such as hostName(), which would describe the engine's process instead of the replica."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from clickhouse_sim.formats.native.revisions import REVISION
from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.query.sources import SYSTEM, Source
from clickhouse_sim.sql.references import TableName
from replica.api.errors import NoElementsInConfig
from replica.sql_engine.syntax import (
    Node,
    children,
    parse_expressions,
    string_node,
    string_of,
    subtrees,
    to_sql,
    walk,
)

_HOST = ("hostname", "fqdn", "fullhostname", "displayname")
_OF_CONTEXT: Mapping[str, Callable[[Context], str]] = {
    **dict.fromkeys(("currentuser", "user", "current_user"), lambda context: context.user),
    **dict.fromkeys(("queryid", "query_id", "initialqueryid", "currentqueryid"), lambda context: context.query_id),
}
_MACROS = TableName(SYSTEM, "macros")


def own_calls(select: Node, is_wanted: Callable[[Node], bool]) -> list[Node]:
    """Return the wanted calls that belong to this SELECT and not to its subqueries."""
    calls, waiting = [], subtrees(select)
    while waiting:
        node = waiting.pop()
        if is_wanted(node):
            calls.append(node)
        elif node.get("type") != "SelectQuery":
            waiting += subtrees(node)
    return calls


def is_server_call(node: Node) -> bool:
    if node.get("type") != "Function":
        return False
    name, arguments = node["name"].lower(), children(node, "arguments")
    if name == "getmacro":
        return len(arguments) == 1 and string_of(arguments[0]) is not None
    return not arguments and (name in _HOST or name in _OF_CONTEXT)


def replace_server_calls(tree: Node, context: Context, source: Source) -> None:
    """Replace the calls with their values. Drivers choose how to decode Native blocks by revision()."""
    for node in list(walk(tree)):
        if is_server_call(node):
            replace_call(node, string_node(_value_of(node, context, source)))
        elif _is_revision(node):
            replace_call(node, parse_expressions(f"toUInt32({REVISION})")[0])


def _is_revision(node: Node) -> bool:
    return node["type"] == "Function" and node["name"].lower() == "revision" and not children(node, "arguments")


def is_shard_call(node: Node) -> bool:
    return node.get("type") == "Function" and node["name"].lower() in ("shardnum", "shardcount")


def keep_column_names(select: Node) -> None:
    """Give an alias to each result column whose name would change when its calls are replaced."""
    for column in children(select, "select"):
        is_replaced = any(is_server_call(node) or _is_revision(node) or is_shard_call(node) for node in walk(column))
        if column["type"] == "Function" and "alias" not in column and is_replaced:
            column["alias"] = to_sql(column)


def _value_of(call: Node, context: Context, source: Source) -> str:
    name = call["name"].lower()
    if name in _OF_CONTEXT:
        return _OF_CONTEXT[name](context)
    member = source.servers.local()
    if name in _HOST:
        return member.name
    macro = string_of(children(call, "arguments")[0])
    for row in source.scan(_MACROS, source.describe(_MACROS).schema, (), member).to_pylist():
        if row["macro"].decode() == macro:
            return str(row["substitution"].decode())
    raise NoElementsInConfig(f"No macro {macro!r} in config: see system.macros")


def replace_call(call: Node, replacement: Node) -> None:
    alias = {"alias": call["alias"]} if "alias" in call else {}
    call.clear()
    call.update(replacement, **alias)
