"""Find the partitions in which a mutation's WHERE cannot match, so that their parts are not rewritten.

ClickHouse 26.11: the setting `optimize_mutations_with_partition_pruning`. The SQL engine's index analysis decides. It
runs on a table with one part for each partition, whose sorting key is the partition key. Only the value of that key
may count, because other replicas can have other rows in the partition.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

import pyarrow as pa

from replica.api.commands import Mutate
from replica.api.errors import ClickHouseError
from replica.definition.expression.compile import compile_expression
from replica.definition.expression.engine_evaluator import non_deterministic_functions
from replica.definition.metadata.table_structure import TableStructure
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.rows import assignments, column_list, create_table, insert_rows
from replica.definition.sql_engine.syntax import Node, parse_expressions, to_sql, walk
from replica.protocol.quoting import backquote
from replica.replication.mutations.commands import PRUNING, MutationCommand, parse_commands
from replica.replication.state.scan import partition_samples
from replica.replication.state.stored_table import StoredTable
from replica.schema import Column, TableSchema, conform
from replica.schema.types import parse_type

_ID = " partition id"
# Statistics would prune by the values of the sample row.
_TABLE_SETTINGS = {"auto_statistics_types": "", "allow_nullable_key": "1", "allow_floating_point_partition_key": "1"}
_QUERY_SETTINGS = {"max_partitions_per_insert_block": "0", "allow_suspicious_primary_key": "1", "async_insert": "0"}


async def unaffected_partitions(table: StoredTable, statement: Mutate, text: str) -> frozenset[str]:
    """Return the ids of the local partitions that none of the commands in `text` can change."""
    structure, run = table.structure, table.environment.workers.run
    if not structure.partition_key.columns or statement.settings.get(PRUNING, "1").lower() in ("0", "false"):
        return frozenset()
    commands = await run("parse mutation", partial(parse_commands, text))
    if not await run("parse mutation", lambda: all(_has_bounds(command, structure) for command in commands)):
        return frozenset()
    samples = await partition_samples(table, table.store.active.partition_ids())
    if not samples:
        return frozenset()
    try:
        return await run("prune partitions", partial(_unaffected, structure, commands, samples))
    except ClickHouseError:  # such as a constant that cannot be compared: the mutation will report it
        return frozenset()


def _has_bounds(command: MutationCommand, structure: TableStructure) -> bool:
    """Return False if the command may change any partition."""
    if command.partitions:
        return True
    if not command.predicate or command.has_subquery:
        return False
    nodes = list(walk(parse_expressions(command.predicate)[0]))
    names = {node["name"] for node in nodes if node["type"] == "Identifier"}
    functions = {node["name"].lower() for node in nodes if node["type"] == "Function"}
    if "lambda" in functions or functions & non_deterministic_functions():
        return False
    if not names <= set(structure.schema.stored.names):
        return False
    return not names or not names.isdisjoint(structure.partition_key.columns)


def _unaffected(
    structure: TableStructure, commands: Sequence[MutationCommand], samples: Mapping[str, pa.Table]
) -> frozenset[str]:
    key = structure.partition_key
    named = set(key.columns).union(*(command.identifiers for command in commands))
    columns = [Column(column.name, column.type) for column in structure.schema.stored.columns if column.name in named]
    schema = TableSchema((*columns, Column(_ID, parse_type("String"))))
    rows = pa.concat_tables(samples.values()).append_column(_ID, pa.array(list(samples)))
    elements = dict.fromkeys(map(to_sql, _key_elements(key.text, schema)))
    # Each element of the key is also a column with one value in the partition, so that any function of it can prune.
    values = {element: backquote(f" key {position}") for position, element in enumerate(elements)}
    definitions = [column_list(schema), *(f"{name} MATERIALIZED {element}" for element, name in values.items())]
    engine = (
        f"MergeTree PARTITION BY ({', '.join(values.values())}, {backquote(_ID)}) ORDER BY ({', '.join(elements)}) "
        f"SETTINGS {assignments(_TABLE_SETTINGS)}"
    )
    unaffected = set(samples)
    with connect() as connection:
        connection.set(_QUERY_SETTINGS)
        create_table(connection, "samples", ", ".join(definitions), engine)
        insert_rows(connection, "samples", conform(rows, schema), schema)
        for command in commands:
            if command.partitions:
                unaffected.difference_update(command.partition_ids(key))
            else:
                hints = f"indexHint({command.predicate}) AND indexHint({_substituted(command.predicate, values)})"
                select = f"SELECT {backquote(_ID)} FROM samples WHERE {hints}"
                unaffected.difference_update(connection.query(select).text.split())
    return frozenset(unaffected)


def _substituted(predicate: str, columns: Mapping[str, str]) -> str:
    """Replace the expressions that are keys of `columns` by those columns."""
    (tree,) = parse_expressions(predicate)
    for node in list(walk(tree)):
        if node["type"] in ("Function", "Identifier") and (column := columns.get(to_sql(node))):
            node.clear()
            node.update(parse_expressions(column)[0])
    return to_sql(tree)


def _key_elements(text: str, schema: TableSchema) -> list[Node]:
    """A partition key computes `%` of a signed number with a narrower type, so remainders can share a partition."""
    elements = parse_expressions(text)
    for node in (node for element in elements for node in walk(element)):
        is_modulo = node["type"] == "Function" and node["name"] == "modulo"
        if is_modulo and not compile_expression(to_sql(node), schema).type.base.startswith("UInt"):
            node.update(name="moduloLegacy", is_operator=False)
    return elements
