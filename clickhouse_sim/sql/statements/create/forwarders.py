"""CREATE TABLE with the engines that forward to another table: Alias and Distributed."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from clickhouse_sim.sql.session.context import Context
from replica.api.commands import ColumnDefinition, CreateAlias, CreateDistributed, CreateMemoryTable
from replica.api.errors import (
    BadArguments,
    NotImplementedInModel,
    NumberOfArgumentsDoesntMatch,
    SqlSyntaxError,
    TypeMismatch,
    error_class,
)
from replica.definition.metadata.distributed import check_settings
from replica.definition.metadata.shadow_table import normalised
from replica.definition.metadata.table_syntax import KEYS, columns_of
from replica.definition.sql_engine.syntax import (
    Node,
    children,
    name_parts,
    parse_expressions,
    settings_of,
    string_node,
    string_of,
    to_sql,
)


def parse_alias(tree: Node, context: Context) -> CreateAlias:
    """Raises BadArguments and NumberOfArgumentsDoesntMatch."""
    if "columns_list" in tree:
        raise BadArguments("Storage Alias does not support explicit column definitions: omit them")
    arguments = tuple(_name(each) for each in _arguments(tree))
    if not 1 <= len(arguments) <= 2:
        raise NumberOfArgumentsDoesntMatch(
            "Storage Alias requires the name of its target: Alias('table') or Alias('database', 'table')"
        )
    *_, database, table = context.database, *(list(arguments) if len(arguments) == 2 else _split(arguments[0]))
    return CreateAlias(*context.table_of(tree), database, table, arguments)


def parse_distributed(tree: Node, context: Context, validation: Mapping[str, str]) -> CreateDistributed:
    """Raises ClickHouse's errors for the arguments and columns. Without columns, the server takes the target's."""
    arguments = _arguments(tree)
    if not 3 <= len(arguments) <= 5:
        raise NumberOfArgumentsDoesntMatch(
            "Storage Distributed takes a cluster, a database, a table, and optionally a sharding key and a policy"
        )
    if children(tree.get("columns_list", {}), "constraints") and not tree.get("as_table"):
        raise NotImplementedInModel("CONSTRAINT of a Distributed table is not supported: put it on the local table")
    check_settings(settings_of(tree["storage"].get("settings")))
    if len(arguments) == 5 and _name(arguments[4]) != "default":
        raise error_class(478, "UNKNOWN_POLICY")(f"Unknown storage policy {_name(arguments[4])}: only default exists")
    cluster, database, table = (_name(each) for each in arguments[:3])
    arguments[:3] = map(string_node, (cluster, database, table))
    name, columns = context.table_of(tree), columns_of(tree)
    if columns:
        checked = normalised(CreateMemoryTable(*name, columns), settings=validation)
        columns = checked.columns
        if len(arguments) > 3:
            _check_sharding_key(checked, to_sql(arguments[3]))
    engine = to_sql(tree["storage"]).strip().removeprefix("ENGINE = ")
    return CreateDistributed(*name, database or context.database, table, columns, engine)


def _check_sharding_key(table: CreateMemoryTable, key: str) -> None:
    with_key = replace(table, columns=(*table.columns, ColumnDefinition("sharding key", "", key)))
    key_type = normalised(with_key).columns[-1].type
    if not key_type.removeprefix("LowCardinality(").startswith(("Int", "UInt", "Date", "Enum", "Bool", "IPv4")):
        raise TypeMismatch(f"Sharding key {key} has type {key_type}, but must be an integer: use a hash of it")


def _arguments(tree: Node) -> list[Node]:
    storage = tree["storage"]
    if {*KEYS, "ttl_table"} & set(storage):
        raise BadArguments(f"Engine {storage['engine']['name']} has no keys or TTL: remove them")
    return children(storage["engine"], "arguments")


def _name(node: Node) -> str:
    name = node["name"] if node["type"] == "Identifier" else string_of(node)
    if name is None:
        raise BadArguments(f"Engine argument {to_sql(node)} must be a name or a string")
    return name


def _split(name: str) -> list[str]:
    try:
        nodes = parse_expressions(name)
    except SqlSyntaxError:
        nodes = []
    return name_parts(nodes[0]) if [node["type"] for node in nodes] == ["Identifier"] else [name]
