"""CREATE TABLE with the engines Merge, Join, Set and KeeperMap, and with those that are only declared."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import replace

from clickhouse_sim.sql.servers import Replica
from clickhouse_sim.sql.statements.create.declared import own_engine
from replica.api.commands import (
    DECLARED_ENGINES,
    ColumnDefinition,
    CreateMemoryTable,
    CreateSpecialTable,
    DescribeTable,
    ListTables,
)
from replica.api.errors import BadArguments, NotImplementedInModel, NumberOfArgumentsDoesntMatch, error_class
from replica.definition.metadata.clauses import elements_text
from replica.definition.metadata.merge_patterns import merged_tables
from replica.definition.metadata.table_syntax import KEYS
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.rows import describe
from replica.definition.sql_engine.syntax import Node, children, settings_of, string_node, string_of, to_sql, walk
from replica.protocol.quoting import string_literal

SPECIAL_ENGINES = ("Merge", "Join", "Set", "KeeperMap")
JOIN_SETTINGS = (
    *("join_use_nulls", "max_rows_in_join", "max_bytes_in_join", "join_overflow_mode", "join_any_take_last_row"),
    "any_join_distinct_right_table_keys",
)
"""Query settings that are also settings of a Join table."""


def special_table(storage: Node, table: CreateMemoryTable, database: str) -> CreateSpecialTable:
    """Give validated columns their engine. `database` is the current one. Raises ClickHouse's errors."""
    engine, arguments = own_engine(storage), children(storage["engine"], "arguments")
    allowed = {"primary_key", "order_by"} if engine == "KeeperMap" else set()
    if engine not in DECLARED_ENGINES and {*KEYS, "ttl_table"} & (storage.keys() - allowed):
        raise BadArguments(f"Engine {engine} does not support this key or TTL: remove it")
    if engine in ("Merge", "KeeperMap") and settings_of(storage.get("settings")):
        raise BadArguments(f"Engine {engine} has no settings: remove them")
    if not settings_of(storage.get("settings")):
        storage.pop("settings", None)
    if engine == "Merge":
        facts = _merge(arguments, database)
    elif engine == "KeeperMap":
        facts = _keeper_map(storage, table)
    elif engine in DECLARED_ENGINES:
        facts = {}
    else:
        facts = _join_or_set(storage, table)
    return CreateSpecialTable(
        table.database,
        table.table,
        table.columns,
        constraints=table.constraints,
        comment=table.comment,
        engine=engine,
        clauses=_clauses(storage),
        arguments=facts,
    )


def merged_columns(merge: CreateSpecialTable, server: Replica) -> Iterable[ColumnDefinition]:
    """Return the columns of all tables that a Merge table reads, each with their common type."""
    names = sorted((row["database"], row["name"]) for row in server.execute(ListTables()))
    columns: dict[str, ColumnDefinition] = {}
    for name in merged_tables(merge, names):
        for row in server.execute(DescribeTable(*name)):
            new = ColumnDefinition(row["name"], row["type"], row["default_expression"] or None, row["default_type"])
            if (old := columns.setdefault(new.name, new)).type != new.type:
                columns[new.name] = replace(old, type=_common_type(old.type, new.type))
    if not columns:
        raise error_class(636, "CANNOT_EXTRACT_TABLE_STRUCTURE")(
            "No table matches the regular expression of the Merge table: list its columns"
        )
    return columns.values()


def _common_type(*types: str) -> str:
    union = " UNION ALL ".join(f"SELECT defaultValueOfTypeName({string_literal(each)}) AS value" for each in types)
    with connect() as connection:
        return describe(connection, union)[0][1]


def _clauses(storage: Node) -> str:
    return to_sql(storage).strip().removeprefix("ENGINE = ")


def _text(node: Node) -> str:
    if (text := string_of(node)) is None:
        raise BadArguments(f"Engine argument {to_sql(node)} must be a string")
    return text


def _merge(arguments: list[Node], database: str) -> dict[str, str]:
    if len(arguments) != 2:
        raise NumberOfArgumentsDoesntMatch("Storage Merge takes a database and a regular expression for table names")
    first, tables = arguments[0], _text(arguments[1])
    if first["type"] == "Function" and len(patterns := children(first, "arguments")) == 1:
        return {"databases": _text(patterns[0]), "tables": tables}
    name = (first["name"] if first["type"] == "Identifier" else _text(first)) or database
    arguments[0] = string_node(name)
    return {"database": name, "tables": tables}


def _keeper_map(storage: Node, table: CreateMemoryTable) -> dict[str, str]:
    arguments = children(storage["engine"], "arguments")
    if not 1 <= len(arguments) <= 2:
        raise NumberOfArgumentsDoesntMatch("Storage KeeperMap takes a path, and optionally a limit for the keys")
    path, limit = _text(arguments[0]), to_sql(arguments[1]) if arguments[1:] else "0"
    if not re.fullmatch(r"(/(?!\.\.?(/|$))[^/\x00-\x1f]+)+/?", path) or not limit.isdecimal():
        raise BadArguments("Storage KeeperMap takes a path such as '/locks/deploy', and a whole number as its limit")
    keys = [node["name"] for node in walk(storage.get("primary_key", {})) if node["type"] == "Identifier"]
    stored = [each.name for each in table.columns if each.default_kind in ("DEFAULT", "MATERIALIZED")]
    if len(keys) != 1 or keys[0] not in stored:
        raise BadArguments("Storage KeeperMap requires one of its columns as PRIMARY KEY")
    return {"path": path, "keys_limit": limit, "key": keys[0]}


def _join_or_set(storage: Node, table: CreateMemoryTable) -> dict[str, str]:
    settings = settings_of(storage.get("settings"))
    if limits := sorted(settings.keys() & {"max_rows_in_join", "max_bytes_in_join", "disk"}):
        raise NotImplementedInModel(f"Setting {limits[0]} of a Join or Set table is not supported: remove it")
    checked = _clauses(storage)
    with connect() as connection:
        connection.set({"allow_suspicious_low_cardinality_types": "1"})
        connection.query(f"CREATE TEMPORARY TABLE checked {elements_text(table)} ENGINE = {checked}")
    is_on = {name: text not in ("0", "false") for name, text in settings.items()}
    keeps, keys = "first", [each.name for each in table.columns]
    if storage["engine"]["name"] == "Join":
        strictness, kind, *keys = (each["name"] for each in children(storage["engine"], "arguments"))
        # HashJoin.cpp chooses a map with one row for each key, or with all of them.
        is_old_any = strictness.lower() == "any" and is_on.get("any_join_distinct_right_table_keys")
        if not is_old_any and (strictness.lower() == "all" or kind.lower() in ("right", "full")):
            keeps = "all"
        elif is_on.get("join_any_take_last_row"):
            keeps = "last"
    return {"keeps": keeps, "persistent": f"{is_on.get('persistent', True):d}", **{f"key {k}": "" for k in keys}}
