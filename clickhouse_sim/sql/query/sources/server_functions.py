"""Replace functions such as hostName(), which would describe the engine's process instead of the replica."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping

from clickhouse_sim.formats.native.revisions import REVISION
from clickhouse_sim.sql.query.sources.sources import SYSTEM, Source
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.query_settings import INSERT_SETTINGS, canonical_name, select_settings, setting_type
from clickhouse_sim.sql.text.references import TableName
from replica.api.errors import NoElementsInConfig, NotImplementedInModel
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.syntax import (
    Node,
    children,
    parse_expressions,
    settings_of,
    string_node,
    string_of,
    subtrees,
    to_sql,
    walk,
)
from replica.protocol.quoting import string_literal

_HOST = ("hostname", "fqdn", "fullhostname", "displayname")
_USER = ("currentuser", "user", "current_user")
_OF_CONTEXT: Mapping[str, Callable[[Context], str]] = {
    **dict.fromkeys(_USER, lambda context: context.user),
    **dict.fromkeys(("session_user", "authenticateduser", "authuser"), lambda context: context.user),
    **dict.fromkeys(("queryid", "query_id", "initialqueryid", "currentqueryid"), lambda context: context.query_id),
    **dict.fromkeys(("initial_query_id", "current_query_id"), lambda context: context.query_id),
}
# The defaults of settings that we change for our own use of the engine.
_HIDDEN_DEFAULTS = {"log_comment": "", "max_threads": "0", "output_format_parallel_formatting": "1"}
_OF_ENGINE = {
    "getmergetreesetting": "read system.merge_tree_settings",
    "getserverport": "read system.clusters",
    "serveruuid": "use hostName()",
    "zookeepersessionuptime": "read system.replicas",
    "generateserialid": "use generateSnowflakeID()",
    "getserversetting": "see docs/reference/settings.md",
}
"""Functions that would describe the engine, each with what to do instead."""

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


def own_nodes(select: Node) -> Iterator[Node]:
    """Yield the nodes of a SELECT, parents first, without those of its subqueries."""
    for node in subtrees(select):
        if node.get("type") != "SelectQuery":
            yield node
            yield from own_nodes(node)


def is_host_call(node: Node) -> bool:
    """Return whether a call has another value on each server."""
    return is_server_call(node) and node["name"].lower() not in _OF_CONTEXT


def is_server_call(node: Node) -> bool:
    if node.get("type") != "Function":
        return False
    name, arguments = node["name"].lower(), children(node, "arguments")
    if name == "getmacro":
        return len(arguments) == 1 and string_of(arguments[0]) is not None
    return not arguments and (name in _HOST or name in _OF_CONTEXT)


def replace_server_calls(tree: Node, context: Context, source: Source) -> None:
    """Replace the calls with their values. Drivers choose how to decode Native blocks by revision()."""
    nodes = list(walk(tree))
    inner = {name for node in nodes if node["type"] == "SetQuery" for name in settings_of(node)}
    for node in nodes:
        if node["type"] == "Function" and (advice := _OF_ENGINE.get(node["name"].lower())):
            raise NotImplementedInModel(f"Function {node['name']} is not supported: {advice}")
        if (setting := _read_setting(node)) and setting not in inner:
            if value := _setting_outside_engine(setting, context):
                replace_call(node, value)
        elif is_server_call(node):
            replace_call(node, string_node(_value_of(node, context, source)))
        elif _is_revision(node):
            replace_call(node, parse_expressions(f"toUInt32({REVISION})")[0])


def _read_setting(node: Node) -> str:
    """Return the setting that a call of getSetting names, or an empty string."""
    is_call = node["type"] == "Function" and node["name"] in ("getSetting", "getSettingOrDefault")
    name = next(map(string_of, children(node, "arguments")), "") if is_call else ""
    return canonical_name(name) if name and setting_type(name) else ""


def _setting_outside_engine(name: str, context: Context) -> Node | None:
    """Return the session's value of a setting that the engine does not receive. Limits are the engine's own."""
    settings = context.effective_settings
    if name.startswith("max_") and name not in INSERT_SETTINGS and name != "max_threads":
        return None
    if name in select_settings(settings) or not (name in settings or name in _HIDDEN_DEFAULTS):
        return None
    with connect() as connection:
        connection.set({name: {**_HIDDEN_DEFAULTS, **settings}[name]})
        sql = f"SELECT toString(getSetting('{name}') AS value), toTypeName(value)"
        value, data_type = json.loads(connection.query(sql, "JSONCompactEachRow").data)
    return parse_expressions(f"CAST({string_literal(value)}, {string_literal(data_type)})")[0]


def _is_revision(node: Node) -> bool:
    return node["type"] == "Function" and node["name"].lower() == "revision" and not children(node, "arguments")


def refuse_server_calls(expression: Node, column_of: str = "") -> None:
    """Refuse these functions in a column's definition or a mutation, which a replica evaluates by itself.

    `column_of` is the user who defines a column. The engine runs on the replica's machine as the user `default`, so
    a column may record that host and that user.
    """
    allowed = (*_HOST, *_USER) if column_of == "default" else _HOST if column_of else ()
    for node in walk(expression):
        name = node["name"].lower() if node["type"] == "Function" else ""
        if name not in allowed and (is_server_call(node) or name in _OF_ENGINE):
            raise NotImplementedInModel(
                f"Function {node['name']} is not supported in a column's definition or a mutation: "
                "compute the value in INSERT … SELECT, or write it as a constant"
            )


def is_shard_call(node: Node) -> bool:
    return node.get("type") == "Function" and node["name"].lower() in ("shardnum", "shardcount")


def keep_column_names(select: Node) -> None:
    """Give an alias to each result column whose name would change when its calls are replaced."""
    for column in children(select, "select"):
        tests = (is_server_call, _is_revision, is_shard_call, _read_setting)
        is_replaced = any(test(node) for node in walk(column) for test in tests)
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
    if macro in context.profile.configured.unconfirmed_macros:
        raise NoElementsInConfig(
            f"The configuration has the macro {macro} of one server only: give each server's macros, or add "
            f"--macro {macro}=VALUE (in Python, macros=)"
        )
    raise NoElementsInConfig(f"No macro {macro!r} in config: see system.macros")


def replace_call(call: Node, replacement: Node) -> None:
    alias = {"alias": call["alias"]} if "alias" in call else {}
    call.clear()
    call.update(replacement, **alias)
