"""The tables that the Merge engine and `merge()` read (ClickHouse: StorageMerge.cpp)."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence

import pyarrow as pa
import pyarrow.compute as pc

from clickhouse_sim.sql.query.sources import Source, table_names
from clickhouse_sim.sql.references import TableName
from clickhouse_sim.sql.temporary.names import TEMPORARY_DATABASE
from replica.api.errors import (
    BadArguments,
)
from replica.protocol.quoting import string_literal
from replica.sql_engine.syntax import (
    Node,
    children,
    string_node,
)


def matched_tables(call: Node, source: Source, database: str, constant: Callable[[Node], str]) -> list[TableName]:
    """Return the tables that the arguments match. `constant` evaluates one. Raises BadArguments."""
    arguments = children(call, "arguments")
    if not 1 <= len(arguments) <= 2:
        raise BadArguments(f"{call['name']} takes a database and a regular expression for table names")
    first = arguments[0] if len(arguments) > 1 else string_node("")
    names = [each for each in table_names(source) if each.database != TEMPORARY_DATABASE]
    if first["type"] == "Function" and first["name"] == "REGEXP":
        pattern = constant(children(first, "arguments")[0])
        names = [each for each in names if _matches(each.database, pattern)]
    else:
        database = (first["name"] if first["type"] == "Identifier" else constant(first)) or database
        names = [each for each in names if each.database == database]
    pattern = constant(arguments[-1])
    return [each for each in names if _matches(each.table, pattern)]


def exact_merge(places: Sequence[TableName]) -> tuple[str, list[TableName]]:
    """Return arguments that match these tables of the engine, and every name that they could match."""
    databases, tables = sorted({each.database for each in places}), sorted({each.table for each in places})
    names = [TableName(database, table) for database in databases for table in tables]
    return f"(REGEXP({_only(databases)}), {_only(tables)})", names


def _matches(name: str, pattern: str) -> bool:
    """Arrow uses RE2, as ClickHouse does."""
    try:
        return bool(pc.match_substring_regex(name, pattern).as_py())
    except pa.ArrowInvalid as problem:
        raise BadArguments(f"Cannot compile the regular expression {pattern!r}: {problem}") from None


def _only(names: Sequence[str]) -> str:
    """Return the literal of a regular expression that matches only the names."""
    escaped = (re.sub(r"[!-/:-@\[-^`{-~]", r"\\\g<0>", each) for each in names)
    return string_literal(f"^({'|'.join(escaped)})$")
