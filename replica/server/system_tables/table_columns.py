"""system.columns: the columns of all tables and views outside the `system` database."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from weakref import WeakKeyDictionary

from replica.api.commands import CreateTable
from replica.definition.metadata.create_statement import canonical
from replica.definition.metadata.system_columns import column_rows
from replica.replication.state.stored_table import StoredTable
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row
from replica.server.system_tables.parts import column_bytes

_COLUMNS = Columns.parse("""
    database String
    table String
    name String
    type String
    position UInt64
    default_kind String
    default_expression String
    data_compressed_bytes UInt64
    data_uncompressed_bytes UInt64
    marks_bytes UInt64
    comment String
    is_in_partition_key UInt8
    is_in_sorting_key UInt8
    is_in_primary_key UInt8
    is_in_sampling_key UInt8
    compression_codec String
    character_octet_length Nullable(UInt64)
    numeric_precision Nullable(UInt64)
    numeric_precision_radix Nullable(UInt64)
    numeric_scale Nullable(UInt64)
    datetime_precision Nullable(UInt64)
""")

# Tools read this table before most statements.
_DECLARED: WeakKeyDictionary[StoredTable, tuple[CreateTable, list[Row]]] = WeakKeyDictionary()


async def _rows(asked: Asked) -> list[Row]:
    rows = [row for table in asked.tables for row in _of_merge_tree(table)]
    rows += [row for table in asked.memory for row in column_rows(table.definition, table.definition.columns)]
    rows += [row for definition, columns in asked.dependents for row in column_rows(definition, columns)]
    return sorted(rows, key=lambda row: (row["database"], row["table"]))


def _of_merge_tree(table: StoredTable) -> list[Row]:
    definition, rows = _DECLARED.get(table, (None, []))
    if definition is not table.definition:
        rows = list(_with_keys(table))
        _DECLARED[table] = table.definition, rows
    wide = [column_bytes(part.checksums) for part in table.store.active_parts() if table.is_wide([part])]
    return [_with_sizes(row, wide) for row in rows] if wide else rows


def _with_keys(table: StoredTable) -> Iterator[Row]:
    structure = table.structure
    keys = {
        "is_in_partition_key": structure.partition_key.key.expressions,
        "is_in_sorting_key": structure.sorting_key.expressions,
        "is_in_primary_key": structure.primary_key.expressions,
        "is_in_sampling_key": [
            each for each in structure.primary_key.expressions if each.text == structure.sample_by
        ],
    }
    for row in column_rows(table.definition, canonical(table.definition, structure).columns):
        yield {**row, **{flag: int(any(row["name"] in each.columns for each in key)) for flag, key in keys.items()}}


def _with_sizes(row: Row, parts: Sequence[Mapping[str, tuple[int, int]]]) -> Row:
    sizes = [each[row["name"]] for each in parts if row["name"] in each]
    return {
        **row,
        "data_compressed_bytes": sum(size for size, _ in sizes),
        "data_uncompressed_bytes": sum(size for _, size in sizes),
    }


COLUMNS = SystemTable(_COLUMNS, _rows)
