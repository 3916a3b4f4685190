"""Read a table definition from the syntax tree of CREATE TABLE. `shadow_table` validates it."""

from __future__ import annotations

import re

from replica.api.commands import (
    ColumnDefinition,
    Constraint,
    CreateMemoryTable,
    CreateTable,
    Engine,
    Index,
    MergingMode,
    TableDefinition,
)
from replica.api.errors import BadArguments, NotImplementedInModel, NumberOfArgumentsDoesntMatch, UnknownStorage
from replica.definition.metadata.clauses import settings_text
from replica.definition.sql_engine.syntax import Node, children, settings_of, string_of, to_sql

DEFAULT_ZOOKEEPER_PATH = "/clickhouse/tables/{uuid}/{shard}"
DEFAULT_REPLICA_NAME = "{replica}"

KEYS = ("partition_by", "primary_key", "order_by", "sample_by")
_LOG_ENGINES = ("Log", "TinyLog", "StripeLog")
_FAMILY = re.compile(rf"(Replicated)?({'|'.join(MergingMode)})MergeTree")


def table_definition(tree: Node, database: str, table: str) -> TableDefinition:
    """Return the table of a statement that has an ENGINE. A column without a type gets an empty one.

    Raises UnknownStorage, NotImplementedInModel, and ClickHouse's errors for the engine's arguments.
    """
    storage, elements = tree["storage"], tree.get("columns_list", {})
    name = storage["engine"]["name"]
    constraints = tuple(
        Constraint(each["name"], each["constraint_type"], to_sql(each["expr"]))
        for each in children(elements, "constraints")
    )
    if name in ("Memory", "Null"):
        _check_bare(storage, elements)
        return CreateMemoryTable(
            database, table, columns_of(tree), name == "Null", constraints, comment=comment_of(tree)
        )
    if name in _LOG_ENGINES:
        _check_bare(storage, elements)
        if any(each.ttl for each in columns_of(tree)):
            raise BadArguments(f"Engine {name} has no TTL: remove it, or use MergeTree")
        return CreateTable(
            database,
            table,
            columns_of(tree),
            zookeeper_path="",
            replica_name="",
            order_by="tuple()",
            engine=Engine.MERGE_TREE,
            constraints=constraints,
            comment=comment_of(tree),
            log_engine=name,
        )
    family = _FAMILY.fullmatch(name)
    if family is None:
        raise UnknownStorage(
            f"Table engine {name} is unknown or not supported: use ReplicatedMergeTree, MergeTree, one of their "
            "merging variants, Log, Memory, Null, Distributed, Alias, Merge, Join, Set or KeeperMap "
            "(docs/reference/tables.md)"
        )
    if "unique_key" in storage:
        raise NotImplementedInModel("UNIQUE KEY is not supported: remove it")
    arguments = children(storage["engine"], "arguments")
    path, replica, arguments = _replication(name, arguments) if family[1] else ("", "", arguments)
    if len(arguments) >= 3 and not storage.keys() & {*KEYS, "settings"}:
        raise BadArguments(f"This syntax for {name} is deprecated: use PARTITION BY and ORDER BY for the keys")
    mode = MergingMode(family[2])
    return CreateTable(
        database,
        table,
        columns_of(tree),
        path,
        replica,
        order_by=text_at(storage, "order_by") or text_at(storage, "primary_key"),
        partition_by=text_at(storage, "partition_by"),
        primary_key=text_at(storage, "primary_key"),
        settings=settings_of(storage.get("settings")),
        engine=Engine.REPLICATED_MERGE_TREE if family[1] else Engine.MERGE_TREE,
        merging_mode=mode,
        merging_columns=_merging_columns(name, mode, arguments),
        sample_by=text_at(storage, "sample_by"),
        ttl=text_at(storage, "ttl_table"),
        indices=tuple(map(_index, children(elements, "indices"))),
        projections=tuple(map(to_sql, children(elements, "projections"))),
        constraints=constraints,
        comment=comment_of(tree),
    )


def columns_of(tree: Node) -> tuple[ColumnDefinition, ...]:
    return tuple(map(column_of, children(tree.get("columns_list", {}), "columns")))


def comment_of(node: Node) -> str:
    return (string_of(node["comment"]) or "") if "comment" in node else ""


def text_at(node: Node, key: str) -> str:
    """Return the SQL of an optional clause."""
    return to_sql(node[key]) if key in node else ""


def column_of(node: Node) -> ColumnDefinition:
    kind, data_type = node.get("default_specifier", "DEFAULT"), text_at(node, "data_type")
    if kind == "AUTO_INCREMENT" or "collation" in node:
        clause = "COLLATE" if "collation" in node else kind
        raise NotImplementedInModel(f"{clause} of column {node['name']} is not supported: remove it")
    return ColumnDefinition(
        node["name"],
        f"Nullable({data_type})" if node.get("null_modifier") else data_type,
        text_at(node, "default_expression") or None,
        kind,
        comment=comment_of(node),
        codec=text_at(node, "codec"),
        ttl=text_at(node, "ttl"),
        statistics=text_at(node, "statistics_desc"),
        settings=settings_text(settings_of(node.get("settings"))),
    )


def _index(node: Node) -> Index:
    return Index(node["name"], to_sql(node["expression"]), to_sql(node["index_type"]), node["granularity"])


def _check_bare(storage: Node, elements: Node) -> None:
    name = storage["engine"]["name"]
    if children(storage["engine"], "arguments"):
        raise NumberOfArgumentsDoesntMatch(f"Engine {name} takes no arguments")
    if {*KEYS, "ttl_table"} & set(storage) or children(elements, "indices") or children(elements, "projections"):
        raise BadArguments(f"Engine {name} has no keys, TTL, indices or projections: remove them, or use MergeTree")
    if settings := settings_of(storage.get("settings")):
        raise NotImplementedInModel(f"Settings of engine {name} are not supported: remove {', '.join(settings)}")


def _replication(engine: str, arguments: list[Node]) -> tuple[str, str, list[Node]]:
    """Return the path, the replica name and the remaining arguments."""
    path, replica, *_ = (*map(string_of, arguments), None, None)
    if path is None:
        return DEFAULT_ZOOKEEPER_PATH, DEFAULT_REPLICA_NAME, arguments
    if replica is None:
        raise BadArguments(f"{engine} takes two strings, a path and a replica name, or neither")
    return path, replica, arguments[2:]


def _merging_columns(engine: str, mode: MergingMode, arguments: list[Node]) -> tuple[str, ...]:
    if mode is MergingMode.ORDINARY and arguments:
        takes = (
            "no arguments" if engine == Engine.MERGE_TREE else "two strings, a path and a replica name, or neither"
        )
        raise NumberOfArgumentsDoesntMatch(f"{engine} takes {takes}. Use PARTITION BY and ORDER BY for the keys")
    if mode.lists_columns and arguments:
        if len(arguments) > 1:
            raise NumberOfArgumentsDoesntMatch(f"{engine} takes one list of columns: put them in parentheses")
        if (arguments[0]["type"], arguments[0].get("name")) == ("Function", "tuple"):
            arguments = children(arguments[0], "arguments")
    for argument in arguments:
        if argument["type"] != "Identifier":
            raise BadArguments(f"Argument {to_sql(argument)} of {engine} must be a column name")
    return tuple(argument["name"] for argument in arguments)
