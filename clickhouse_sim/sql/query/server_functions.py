"""Replace functions such as hostName(), which would describe the engine's process instead of the replica."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from clickhouse_sim.formats.native.revisions import REVISION
from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.query.sources import SYSTEM, Source
from clickhouse_sim.sql.references import TableName
from clickhouse_sim.sql.servers import Member
from replica.api.errors import NoElementsInConfig
from replica.sql_engine.syntax import Node, children, parse, string_of, subtrees, to_sql, walk

_HOST = ("hostname", "fqdn", "fullhostname", "displayname")
_OF_CONTEXT: Mapping[str, Callable[[Context], str]] = {
    **dict.fromkeys(("currentuser", "user", "current_user"), lambda context: context.user),
    **dict.fromkeys(("queryid", "query_id", "initialqueryid", "currentqueryid"), lambda context: context.query_id),
}
_MACROS = TableName(SYSTEM, "macros")


def server_calls(select: Node) -> list[Node]:
    """Return the calls that belong to this SELECT and not to its subqueries."""
    calls, waiting = [], subtrees(select)
    while waiting:
        node = waiting.pop()
        if _is_server_call(node):
            calls.append(node)
        elif node.get("type") != "SelectQuery":
            waiting += subtrees(node)
    return calls


def _is_server_call(node: Node) -> bool:
    if node.get("type") != "Function":
        return False
    name, arguments = node["name"].lower(), children(node, "arguments")
    if name == "getmacro":
        return len(arguments) == 1 and string_of(arguments[0]) is not None
    return not arguments and (name in _HOST or name in _OF_CONTEXT)


def replace_revision(tree: Node) -> None:
    """Drivers choose how to decode Native blocks by revision(), so it must be the server's and not the engine's."""
    for node in [each for each in walk(tree) if _is_revision(each)]:
        (constant,) = children(parse(f"SELECT toUInt32({REVISION})"), "list_of_selects")
        replace_call(node, children(constant, "select")[0])


def _is_revision(node: Node) -> bool:
    return node["type"] == "Function" and node["name"].lower() == "revision" and not children(node, "arguments")


def keep_column_names(select: Node) -> None:
    """Give an alias to each result column whose name would change when its calls are replaced."""
    for column in children(select, "select"):
        is_replaced = any(_is_server_call(node) or _is_revision(node) for node in walk(column))
        if column["type"] == "Function" and "alias" not in column and is_replaced:
            column["alias"] = to_sql(column)


def value_of(call: Node, context: Context, source: Source, member: Member | None) -> str:
    """Evaluate a call for a member, by default the local one."""
    name = call["name"].lower()
    if name in _OF_CONTEXT:
        return _OF_CONTEXT[name](context)
    member = member or source.servers.local()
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
