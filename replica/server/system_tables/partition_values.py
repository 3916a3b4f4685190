"""Compute the values of partitions from their rows, because parts store only the id."""

from __future__ import annotations

import json
from functools import partial

import pyarrow as pa

from replica.definition.expression.key import Key
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.rows import column_list, create_table, insert_rows
from replica.replication.state.scan import partition_samples
from replica.replication.state.stored_table import StoredTable
from replica.schema import Column, TableSchema, conform


async def load_partition_values(table: StoredTable) -> None:
    """Fill `PartitionKey.known_values`. A partition without a readable row stays unknown."""
    key = table.structure.partition_key
    partitions = table.store.active.partition_ids()
    unknown = [name for name in partitions if name not in key.known_values and not key.value_of(name)]
    if unknown and (rows := await partition_samples(table, unknown)):
        job = partial(_as_text, key.key, pa.concat_tables(rows.values()))
        key.known_values.update(zip(rows, await table.environment.workers.run("format partitions", job), strict=True))


def _as_text(key: Key, rows: pa.Table) -> list[str]:
    """ClickHouse: MergeTreePartition.cpp, `serializeToString`."""
    schema = TableSchema(tuple(Column(f"k{at}", each.full_type) for at, each in enumerate(key.expressions)))
    values = pa.table([each.evaluate(rows) for each in key.expressions], names=list(schema.names))
    with connect() as connection:
        create_table(connection, "keys", column_list(schema))
        insert_rows(connection, "keys", conform(values, schema), schema)
        select = f"SELECT toValidUTF8(ifNull(toString(({', '.join(schema.names)})), 'NULL')) FROM keys"
        (texts,) = json.loads(connection.query(f"{select} SETTINGS max_threads = 1", "JSONCompactColumns").text)
    return list(texts)
