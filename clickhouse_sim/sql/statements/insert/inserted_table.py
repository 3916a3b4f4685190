"""Reduce the CREATE TABLE statement of any server to what deduplication ids depend on.

That is the columns that an INSERT carries, PARTITION BY, and the computed columns that they read. Everything else is
dropped unchecked, because it may need the server's dictionaries, disks or version.
"""

from __future__ import annotations

from itertools import islice

from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.text.lexer import tokens
from clickhouse_sim.sql.text.script import split_script
from replica.api.commands import ColumnDefinition, CreateMemoryTable, CreateTable
from replica.api.errors import BadArguments, SqlSyntaxError, UnknownStorage
from replica.definition.metadata.shadow_table import KEY_SETTINGS, normalised
from replica.definition.metadata.table_syntax import column_of, text_at
from replica.definition.sql_engine.syntax import Node, children, name_parts, parse, settings_of, string_of, walk
from replica.schema.table import refuse_duplicates

_COMPUTED = ("MATERIALIZED", "ALIAS", "EPHEMERAL")
_COLUMN_KEYS = ("name", "data_type", "null_modifier", "default_expression", "default_specifier")


def parse_inserted_table(text: str) -> CreateTable:
    """Return the table of the one CREATE, ATTACH or REPLACE TABLE statement in a script.

    Raises SqlSyntaxError, BadArguments unless there is exactly one, UnknownStorage for an engine without
    deduplication, and DuplicateColumn.
    """
    statements = [each.sql for each in split_script(text) if _makes_a_table(each.sql)]
    if len(statements) != 1:
        raise BadArguments(f"expected one CREATE TABLE statement, found {len(statements)}")
    tree = parse(statements[0])
    name, storage = Context().table_of(tree), tree.get("storage", {})
    path = _path(storage["engine"]) if "engine" in storage else ""
    columns = _columns(children(tree.get("columns_list", {}), "columns"), storage.get("partition_by", {}))
    if not all(column.type for column in columns):
        columns = normalised(CreateMemoryTable(*name, columns)).columns
    return CreateTable(
        *name,
        columns,
        zookeeper_path=path,
        replica_name="",
        order_by="tuple()",
        partition_by=text_at(storage, "partition_by"),
        settings={key: value for key, value in settings_of(storage.get("settings")).items() if key in KEY_SETTINGS},
        uuid=tree.get("uuid", ""),
    )


def _makes_a_table(sql: str) -> bool:
    first, *rest = (token[0].upper() for token in islice(tokens(sql), 5))
    return first in ("CREATE", "ATTACH", "REPLACE") and "TABLE" in rest


def _path(engine: Node) -> str:
    """Return the table's path in ZooKeeper, if the engine names one."""
    name, arguments = engine["name"], children(engine, "arguments")
    if not name.endswith("MergeTree"):
        raise UnknownStorage(f"engine {name} has no deduplication ids: only the MergeTree family has them")
    return (string_of(arguments[0]) or "") if arguments and name.startswith(("Replicated", "Shared")) else ""


def _columns(declared: list[Node], partition_by: Node) -> tuple[ColumnDefinition, ...]:
    if not declared:
        raise SqlSyntaxError("the statement lists no columns: use the output of SHOW CREATE TABLE")
    refuse_duplicates(each["name"] for each in declared)
    unused = {each["name"]: each for each in declared if each.get("default_specifier") in _COMPUTED}
    expressions = [
        partition_by,
        *(each.get("default_expression", {}) for each in declared if each["name"] not in unused),
    ]
    while expressions:
        read = [node for node in walk(expressions.pop()) if node["type"] == "Identifier"]
        for name in {text for node in read for text in (node["name"], name_parts(node)[0])} & set(unused):
            expressions.append(unused.pop(name).get("default_expression", {}))
    return tuple(_column(each) for each in declared if each["name"] not in unused)


def _column(node: Node) -> ColumnDefinition:
    keys = _COLUMN_KEYS if "default_expression" in node else _COLUMN_KEYS[:3]
    return column_of({key: node[key] for key in keys if key in node})
