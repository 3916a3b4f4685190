"""Find the partitions in which a condition cannot match, so that a mutation or a SELECT need not read their parts.

The SQL engine's index analysis decides (ClickHouse: PartitionPruner.cpp). It runs on a table with one row of each
partition, and indices of the partition key that have one granule for each row. Only the value of that key may count,
because other parts and other replicas can have other rows in the partition.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from contextlib import closing
from functools import partial

import pyarrow as pa

from replica.api.errors import ClickHouseError
from replica.definition.expression.compile import compile_expression
from replica.definition.expression.engine_evaluator import non_deterministic_functions
from replica.definition.expression.settings import Settings
from replica.definition.metadata.table_structure import TableStructure
from replica.definition.sql_engine.connection import ChildConnection
from replica.definition.sql_engine.engine import ENGINE
from replica.definition.sql_engine.rows import ANY_TYPE, assignments, column_list, insert_rows
from replica.definition.sql_engine.syntax import Node, copied, parse_expressions, to_sql, walk
from replica.protocol.quoting import backquote
from replica.replication.state.scan import partition_samples
from replica.replication.state.stored_table import StoredTable
from replica.schema import Column, TableSchema, conform
from replica.schema.types import parse_type

_ID = " partition id"
_TABLE_SETTINGS = {
    "index_granularity": "1",
    "auto_statistics_types": "",  # they would prune by the values of the sample row
    "allow_suspicious_indices": "1",
}
_SESSION = f"SET {ANY_TYPE}, allow_suspicious_primary_key = 1, async_insert = 0, max_threads = 1"


def can_prune(condition: Node, structure: TableStructure) -> bool:
    """Return whether a condition depends on the row alone, and is constant or reads a column of the key. Blocks."""
    functions = {node["name"].lower() for node in walk(condition) if node["type"] == "Function"}
    if "lambda" in functions or functions & non_deterministic_functions():
        return False
    names = _names(condition)
    if not names <= set(structure.schema.stored.names):
        return False
    return not names or not names.isdisjoint(structure.partition_key.columns)


async def pruned_partitions(
    table: StoredTable, filters: Sequence[Sequence[Node]], settings: Settings = ()
) -> frozenset[str]:
    """Return the ids of the local partitions in which no row can meet all conditions of any filter.

    Each condition must pass `can_prune`. A partition without a readable row is never pruned.
    """
    structure = table.structure
    samples = await partition_samples(table, table.store.active.partition_ids())
    if not samples or not filters:
        return frozenset(samples)
    try:
        job = partial(_pruned, structure, filters, samples, settings)
        return await table.environment.workers.run("prune partitions", job)
    except ClickHouseError:  # such as a constant that cannot be compared: the statement will report it
        return frozenset()


def _pruned(
    structure: TableStructure, filters: Sequence[Sequence[Node]], samples: Mapping[str, pa.Table], settings: Settings
) -> frozenset[str]:
    key = structure.partition_key
    condition = _joined("or", [_joined("and", list(each)) for each in filters])
    named = {*key.columns, *_names(condition)}
    columns = [Column(column.name, column.type) for column in structure.schema.stored.columns if column.name in named]
    schema = TableSchema((*columns, Column(_ID, parse_type("String"))))
    elements = dict.fromkeys(map(to_sql, _key_elements(key.text, schema)))
    # Each element of the key is also a column with one value in the partition, so that any function of it can prune.
    values = {element: backquote(f" key {position}") for position, element in enumerate(elements)}
    definitions = [
        column_list(schema),
        *(f"{name} MATERIALIZED {element}" for element, name in values.items()),
        f"INDEX ranges ({', '.join(elements)}) TYPE minmax GRANULARITY 1",
        f"INDEX points ({', '.join(values.values())}) TYPE set(0) GRANULARITY 1",
    ]
    hints = to_sql(
        _joined("and", [_call("indexHint", [each]) for each in (condition, _substituted(condition, values))])
    )
    # A session is reused for the same preamble, so the table is filled once for each set of partitions.
    preamble = (
        f"{_SESSION}; CREATE TEMPORARY TABLE samples ({', '.join(definitions)}) ENGINE = MergeTree ORDER BY () "
        f"SETTINGS {assignments(_TABLE_SETTINGS)} COMMENT '{hashlib.sha256(' '.join(samples).encode()).hexdigest()}'"
    )
    with closing(ChildConnection(ENGINE.start(), preamble)) as connection:
        select = f"SELECT {backquote(_ID)} FROM samples WHERE {hints}"
        if settings:
            select += f" SETTINGS {assignments(dict(settings))}"
        matching = connection.query(select).text
        if not matching and connection.query("SELECT count() FROM samples").text == "0\n":
            rows = pa.concat_tables(samples.values()).combine_chunks().append_column(_ID, pa.array(list(samples)))
            insert_rows(connection, "samples", conform(rows, schema), schema)
            matching = connection.query(select).text
    return frozenset(samples).difference(matching.split())


def _names(condition: Node) -> set[str]:
    return {node["name"] for node in walk(condition) if node["type"] == "Identifier"}


def _joined(operator: str, operands: list[Node]) -> Node:
    return _call(operator, operands) if operands[1:] else operands[0]


def _call(function: str, arguments: list[Node]) -> Node:
    return {"type": "Function", "name": function, "arguments": {"type": "ExpressionList", "children": arguments}}


def _substituted(condition: Node, columns: Mapping[str, str]) -> Node:
    """Replace the expressions that are keys of `columns` by those columns."""
    tree = copied(condition)
    names = {parse_expressions(element)[0]["name"] for element in columns}
    for node in list(walk(tree)):
        # Formatting a node is a call to the engine, so only those with an element's name are compared.
        if node.get("name") in names and (column := columns.get(to_sql(node))):
            node.clear()
            node.update(parse_expressions(column)[0])
    return tree


def _key_elements(text: str, schema: TableSchema) -> list[Node]:
    """A partition key computes `%` of a signed number with a narrower type, so remainders can share a partition."""
    elements = parse_expressions(text)
    for node in (node for element in elements for node in walk(element)):
        is_modulo = node["type"] == "Function" and node["name"] == "modulo"
        if is_modulo and not compile_expression(to_sql(node), schema).type.base.startswith("UInt"):
            node.update(name="moduloLegacy", is_operator=False)
    return elements
