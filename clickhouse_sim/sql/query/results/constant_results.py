"""Keep the results of queries that only their text and session determine. Clients repeat them at every connection.

Such a query reads no table other than system.settings. DESCRIBE and SHOW ask the replica each time, and only the
formatting of its rows is a constant query.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Generator, Hashable
from contextlib import closing
from functools import lru_cache
from typing import Any, TypeVar

from clickhouse_sim.sql.query.mirror.usage import STRUCTURE_NODES, are_harmless
from clickhouse_sim.sql.session.context import Context
from replica.definition.sql_engine.port import Output
from replica.definition.sql_engine.syntax import Node, children, parse, string_of, walk
from replica.protocol.time_zone import SERVER_ZONE

T = TypeVar("T")

MAX_RESULTS = 64
MAX_BYTES = 2**17  # of one result
MAX_CHARACTERS = 20_000  # of a query with its settings

# A list, because a function that the engine calls deterministic may take a date's year from the clock.
_FUNCTIONS = frozenset(
    (
        *("version", "revision", "timezone", "servertimezone", "currentdatabase", "currentuser"),
        *("and", "or", "not", "equals", "notequals", "like", "ilike"),
    )
)
# Another identifier could be a call without parentheses, such as CURRENT_TIMESTAMP.
_COLUMNS = frozenset(("name", "value", "changed", "readonly", "min", "max", "type", "default"))
_NODES = STRUCTURE_NODES | {"TablesInSelectQueryElement", "TableExpression", "OrderByElement", "Asterisk", "Literal"}
_TEXT_COLUMNS = re.compile(r"\w+ (String|UInt8)(, \w+ (String|UInt8))*")
_WITHOUT_CHECK = Context().check_select

_LOCK = threading.Lock()
_RESULTS: dict[Hashable, list[Any]] = {}  # the least recently used first


def remembered(sql: str, context: Context, form: str, run: Callable[[], Generator[T]]) -> Generator[T]:
    """Yield the items of `run`, or those of an earlier run if the query is constant.

    `form` names the kind of items. They must be immutable, and include the engine's `Output`s, which give their size.
    """
    key = _key(sql, context, form)
    with _LOCK:
        if known := _RESULTS.pop(key, None):
            _RESULTS[key] = known
    if known:
        yield from known
        return
    kept, size = [], 0
    with closing(run()) as items:
        for item in items:
            size += len(item.data) if isinstance(item, Output) else 0
            if size <= MAX_BYTES:
                kept.append(item)
            yield item
    if size <= MAX_BYTES and _is_repeatable(sql, context):
        with _LOCK:
            _RESULTS[key] = kept
            if len(_RESULTS) > MAX_RESULTS:
                del _RESULTS[next(iter(_RESULTS))]


def _key(sql: str, context: Context, form: str) -> Hashable:
    profile, limits = context.profile, context.profile.of_user
    return (
        *(sql, form, SERVER_ZONE.name, context.database, context.user, context.check_select is _WITHOUT_CHECK),
        *(profile.release, frozenset(limits.constant)),
        *(tuple(each.items()) for each in (context.settings, profile.settings, limits.minimum, limits.maximum)),
    )


def _is_repeatable(sql: str, context: Context) -> bool:
    if len(sql) + sum(map(len, context.settings.values())) > MAX_CHARACTERS:
        return False
    return context.check_select is _WITHOUT_CHECK and are_harmless(context.effective_settings) and _is_constant(sql)


@lru_cache(maxsize=256)
def _is_constant(sql: str) -> bool:
    return is_constant(parse(sql))


def is_constant(tree: Node) -> bool:
    """Return whether a query gives the same rows each time, under harmless settings that stay the same."""
    nodes = list(walk(tree))
    formats = [children(node, "arguments")[0] for node in nodes if _reads_text_rows(node)]
    return all(_is_constant_node(node) or any(node is name for name in formats) for node in nodes)


def _is_constant_node(node: Node) -> bool:
    match node:
        case {"type": "Function", "name": "in" | "notIn"}:  # a name after IN can be a table
            return all(each["type"] == "Literal" for each in children(node, "arguments")[1:])
        case {"type": "Function", "name": name}:
            return name.lower() in _FUNCTIONS or _reads_text_rows(node)
        case {"type": "Identifier", "name": name}:
            return name in _COLUMNS
        case {"type": "TableIdentifier"}:
            return node.get("name_parts") == ["system", "settings"]
        case {"table_function": call}:  # another call could be that of a parameterized view
            return _reads_text_rows(call)
    return node["type"] in _NODES and not node.get("group_by_with_totals")


def _reads_text_rows(node: Node) -> bool:
    """Return whether a node calls `format` as `constant_select` does, with no default or time to compute."""
    if (node["type"], node.get("name")) != ("Function", "format"):
        return False
    match children(node, "arguments"):
        case [{"type": "Identifier", "name": "JSONCompactEachRow"}, columns, {"type": "Literal"}]:
            return bool(_TEXT_COLUMNS.fullmatch(string_of(columns) or ""))
    return False
