"""Compute the values of partitions from their rows, because parts store only the id."""

from __future__ import annotations

import json
from contextlib import suppress
from functools import partial

import pyarrow as pa

from replica.api.errors import ClickHouseError
from replica.expression.key import Key
from replica.protocol.part_name import PartName
from replica.schema import Column, TableSchema, conform
from replica.sql_engine.engine import connect
from replica.sql_engine.rows import column_list, create_table, insert_rows
from replica.state.scan import scan_parts
from replica.state.stored_table import StoredTable
from replica.storage.row_mask import ROW_EXISTS


async def load_partition_values(table: StoredTable) -> None:
    """Fill `PartitionKey.known_values`. A partition without a readable row stays unknown."""
    key = table.structure.partition_key
    rows: dict[str, pa.Table] = {}
    for part in sorted(table.store.active_parts(), key=lambda each: each.rows):
        partition = part.name.partition_id
        if partition not in rows and partition not in key.known_values and not key.value_of(partition):
            with suppress(ClickHouseError, OSError):
                if (found := await _key_columns(table, part.name)).num_rows:
                    rows[partition] = found.take([0])
    if rows:
        job = partial(_as_text, key.key, pa.concat_tables(rows.values()))
        key.known_values.update(zip(rows, await table.environment.workers.run("format partitions", job), strict=True))


async def _key_columns(table: StoredTable, part: PartName) -> pa.Table:
    columns = sorted({name for each in table.structure.partition_key.key.expressions for name in each.columns})
    return await scan_parts(table, [*columns, ROW_EXISTS], lambda active: [part] if part in active else [])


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
