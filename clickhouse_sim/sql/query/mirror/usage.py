"""Which columns and how many rows a query may use, so that the rest need not be read."""

from __future__ import annotations

import difflib
import re
from collections.abc import Collection, Mapping
from functools import lru_cache

from clickhouse_sim.sql.session.query_settings import select_settings
from replica.definition.expression.settings import is_function_setting
from replica.definition.sql_engine.syntax import Node, children, walk
from replica.schema import TableSchema

STRUCTURE_NODES = {"SelectWithUnionQuery", "SelectQuery", "ExpressionList", "TablesInSelectQuery"}
_TABLE = {"TablesInSelectQueryElement", "TableExpression", "TableIdentifier"}
_LIMITS = ("limit_offset", "limit_length")
_HARMLESS = re.compile(
    r"(input_|output_)?format_\w+|(async_)?insert_\w+|(log|send|network)_\w+|\w+_(sync|timeout)|default_format|limit"
    r"|max_(threads|execution_time|memory_usage|query_size|result_(rows|bytes))|result_overflow_mode|compatibility"
    r"|join(ed)?_\w+|allow_(experimental|suspicious|replace)_\w+|distributed_(ddl|foreground)_\w+"
)
"""Besides those of functions, the settings that a shortcut cannot get wrong. With any other, the table is read."""
_BLOCK_ROWS = 65_536  # ClickHouse reads whole blocks too, which shows in rows_before_limit_at_least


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
    used = {*mentioned, *(near for name in unknown for near in _near_misses(name, schema.names))}
    names = [name for name in schema.names if name in used or name.partition(".")[0] in used]
    return names if any(name in schema.ordinary for name in names) else [schema.ordinary.names[0], *names]


@lru_cache(maxsize=1024)
def _near_misses(name: str, names: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(difflib.get_close_matches(name, names, 1, 0.8))


def rows_for_limit(tree: Node, settings: Mapping[str, str]) -> int | None:
    """Return how many rows suffice if the query is `SELECT columns FROM table LIMIT n`, or else None."""
    select = _plain_select(tree, settings, {"Asterisk", "Identifier", "Literal"})
    if select is None or "limit_length" not in select:
        return None
    values = [select[clause].get("value", {}) for clause in _LIMITS if clause in select]
    if any(value.get("field_type") != "UInt64" for value in values):  # negative and fractional limits need all rows
        return None
    return max(_BLOCK_ROWS, sum(int(value["value"]) for value in values))


def only_counts(tree: Node, settings: Mapping[str, str]) -> bool:
    """Return whether the query is `SELECT count() FROM table`."""
    select = _plain_select(tree, settings, {"Asterisk", "Function", "Literal"})
    return select is not None and all(
        each["type"] == "Function"
        and each["name"].lower() == "count"
        and [argument["type"] for argument in children(each, "arguments")] in ([], ["Asterisk"], ["Literal"])
        for each in children(select, "select")
    )


def are_harmless(settings: Mapping[str, str]) -> bool:
    """Return whether a shortcut gives the query's result under these settings."""
    return all(_HARMLESS.fullmatch(name) or is_function_setting(name) for name in select_settings(settings))


def _plain_select(tree: Node, settings: Mapping[str, str], expressions: set[str]) -> Node | None:
    """Return the only SELECT, if it reads one table and has no clause other than LIMIT and no other expressions."""
    nodes = list(walk(tree))
    if {each["type"] for each in nodes} - STRUCTURE_NODES - _TABLE - expressions:
        return None
    if not are_harmless(settings):
        return None
    selects, tables = (
        [each for each in nodes if each["type"] == kind] for kind in ("SelectQuery", "TableExpression")
    )
    if len(selects) != 1 or [set(each) for each in tables] != [{"type", "database_and_table_name"}]:
        return None
    return selects[0] if set(selects[0]) <= {"type", "select", "tables", *_LIMITS} else None
