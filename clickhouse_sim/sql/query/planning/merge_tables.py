"""The tables that the Merge engine and `merge()` read (ClickHouse: StorageMerge.cpp)."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence

from clickhouse_sim.sql.query.sources.sources import GivenSource, Source
from clickhouse_sim.sql.session.temporary.names import TEMPORARY_DATABASE
from clickhouse_sim.sql.text.references import TableName
from replica.api.commands import ListTables
from replica.api.errors import BadArguments, NotImplementedInModel
from replica.definition.metadata.merge_patterns import matching_tables
from replica.definition.sql_engine.syntax import (
    Node,
    children,
    string_node,
)
from replica.protocol.quoting import string_literal


def matched_tables(call: Node, source: Source, database: str, constant: Callable[[Node], str]) -> list[TableName]:
    """Return the tables that the arguments match. `constant` evaluates one. Raises BadArguments."""
    arguments = children(call, "arguments")
    if not 1 <= len(arguments) <= 2:
        raise BadArguments(f"{call['name']} takes a database and a regular expression for table names")
    first = arguments[0] if len(arguments) > 1 else string_node("")
    if first["type"] == "Function" and first["name"] == "REGEXP" and children(first, "arguments"):
        patterns = {"databases": constant(children(first, "arguments")[0])}
    else:
        patterns = {"database": (first["name"] if first["type"] == "Identifier" else constant(first)) or database}
    if isinstance(source, GivenSource) and source.others is None:
        raise NotImplementedInModel(
            "merge() is not supported in a materialized view, a mutation or a dictionary: read a Merge table"
        )
    with source.servers.connect(source.servers.local()) as replica:
        rows = replica.execute(ListTables())
    names = [(row["database"], row["name"]) for row in rows if row["database"] != TEMPORARY_DATABASE]
    return [TableName(*each) for each in matching_tables({**patterns, "tables": constant(arguments[-1])}, names)]


def exact_merge(places: Sequence[TableName]) -> tuple[str, list[TableName]]:
    """Return arguments that match these tables of the engine, and every name that they could match."""
    databases, tables = sorted({each.database for each in places}), sorted({each.table for each in places})
    names = [TableName(database, table) for database in databases for table in tables]
    return f"(REGEXP({_only(databases)}), {_only(tables)})", names


def _only(names: Sequence[str]) -> str:
    """Return the literal of a regular expression that matches only the names."""
    escaped = (re.sub(r"[!-/:-@\[-^`{-~]", r"\\\g<0>", each) for each in names)
    return string_literal(f"^({'|'.join(escaped)})$")
