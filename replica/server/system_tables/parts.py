"""system.parts: the parts on this server's disk, in every state but temporary."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import lru_cache, partial
from typing import Any
from urllib.parse import unquote

import numpy as np
import pyarrow as pa

from replica.api.errors import ClickHouseError
from replica.definition.metadata.clauses import engine_name
from replica.definition.metadata.deployments import as_reported
from replica.definition.metadata.table_structure import TableStructure
from replica.definition.metadata.ttl import TtlKind, placement_rules
from replica.protocol.quoting import unescape
from replica.replication.state.stored_table import StoredTable
from replica.schema import Column, Kind
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import NO_UUID, Columns, Row
from replica.storage.parts.checksums import PartChecksums, data_bytes, file_count
from replica.storage.parts.current_rows import batches_as_current
from replica.storage.parts.file_names import table_folder
from replica.storage.parts.part_files import BATCH_ROWS
from replica.storage.parts.part_store import PartState, StoredPart
from replica.storage.parts.row_mask import ROW_EXISTS
from replica.storage.runtime.environment import PartCodec, PartFiles

_COLUMNS = Columns.parse("""
    partition String
    name String
    uuid UUID
    part_type String
    part_storage_type String
    active UInt8
    marks UInt64
    rows UInt64
    files UInt64
    bytes_on_disk UInt64
    data_compressed_bytes UInt64
    data_uncompressed_bytes UInt64
    primary_key_size UInt64
    marks_bytes UInt64
    secondary_indices_compressed_bytes UInt64
    secondary_indices_uncompressed_bytes UInt64
    secondary_indices_marks_bytes UInt64
    modification_time DateTime
    remove_time DateTime
    refcount UInt32
    min_date Date
    max_date Date
    min_time DateTime
    max_time DateTime
    partition_id String
    min_block_number Int64
    max_block_number Int64
    level UInt32
    data_version UInt64
    primary_key_bytes_in_memory UInt64
    primary_key_bytes_in_memory_allocated UInt64
    index_granularity_bytes_in_memory UInt64
    index_granularity_bytes_in_memory_allocated UInt64
    is_frozen UInt8
    database String
    table String
    engine String
    disk_name String
    path String
    hash_of_all_files String
    hash_of_uncompressed_files String
    uncompressed_hash_of_compressed_files String
    delete_ttl_info_min DateTime
    delete_ttl_info_max DateTime
    move_ttl_info.expression Array(String)
    move_ttl_info.min Array(DateTime)
    move_ttl_info.max Array(DateTime)
    default_compression_codec String
    recompression_ttl_info.expression Array(String)
    recompression_ttl_info.min Array(DateTime)
    recompression_ttl_info.max Array(DateTime)
    group_by_ttl_info.expression Array(String)
    group_by_ttl_info.min Array(DateTime)
    group_by_ttl_info.max Array(DateTime)
    rows_where_ttl_info.expression Array(String)
    rows_where_ttl_info.min Array(DateTime)
    rows_where_ttl_info.max Array(DateTime)
    projections Array(String)
    visible UInt8
    creation_tid Tuple(UInt64, UInt64, UUID)
    removal_tid_lock UInt64
    removal_tid Tuple(UInt64, UInt64, UUID)
    creation_csn UInt64
    removal_csn UInt64
    has_lightweight_delete UInt8
    last_removal_attempt_time DateTime
    removal_state String
    bytes UInt64
    marks_size UInt64
    part_name String
""")


# Every part is visible to every transaction: there are none (ClickHouse: Tx::PrehistoricTID, PrehistoricCSN).
_NO_TRANSACTION = {"1": 1, "2": 1, "3": NO_UUID}

_RANGE_COLUMNS = frozenset(
    (
        *("min_date", "max_date", "min_time", "max_time"),
        *(f"{kind}_ttl_info.{field}" for kind in ("move", "recompression") for field in ("expression", "min", "max")),
    )
)

_PLACEMENT = re.compile(r"\b(TO DISK|TO VOLUME|RECOMPRESS)\b")
_TICKS = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}


async def _rows(asked: Asked) -> list[Row]:
    found = [(table, part, _row(table, part)) for table in asked.tables for part in table.store.parts()]
    if asked.columns is not None and _RANGE_COLUMNS.isdisjoint(asked.columns):
        return [row for _, _, row in found]
    rows: list[Row] = []
    for table, part, row in found:
        # `chsim parts` names no columns, and must list corrupted parts.
        if (ranges := await _ranges_of(table, part, strict=asked.columns is not None)) is not None:
            rows.append({**row, **ranges})
    return rows


@lru_cache(maxsize=4096)
def column_bytes(checksums: bytes) -> dict[str, tuple[int, int]]:
    """As `data_bytes`, by column. The columns share the data files in proportion to their uncompressed sizes."""
    compressed, total = data_bytes(checksums)
    return {
        unquote(each.name.removesuffix(".bin")): (compressed * each.size // max(total, 1), each.size)
        for each in PartChecksums.parse(checksums.decode()).columns
    }


def marks(table: StoredTable, part: StoredPart) -> int:
    """Return how many marks ClickHouse would write: one per granule, and a final one."""
    return part.rows and -(-part.rows // table.structure.settings.index_granularity) + 1


def _row(table: StoredTable, part: StoredPart) -> Row:
    name, header = part.name, part.header
    compressed, uncompressed = data_bytes(part.checksums)
    active = int(part.state is PartState.ACTIVE)
    return {
        "partition": table.structure.partition_key.value_of(name.partition_id),
        "name": str(name),
        "uuid": part.uuid or NO_UUID,
        "part_type": "Wide" if table.is_wide([part]) else "Compact",
        "part_storage_type": "Full",
        "active": active,
        "marks": marks(table, part),
        "rows": part.rows,
        "files": file_count(part.checksums),
        "bytes_on_disk": part.bytes_on_disk,
        "data_compressed_bytes": compressed,
        "data_uncompressed_bytes": uncompressed,
        "modification_time": int(part.modification_time),
        "remove_time": int(part.remove_time),
        "refcount": 1,
        "partition_id": name.partition_id,
        "min_block_number": name.min_block,
        "max_block_number": name.max_block,
        "level": name.level,
        "data_version": name.data_version,
        "database": table.database,
        "table": table.name,
        "engine": engine_name(as_reported(table.definition, table.server.configured)),
        "disk_name": "default",
        "path": f"{table_folder(table.database, table.name)}/{name}/",
        "hash_of_all_files": header.hash_of_all_files.hex(),
        "hash_of_uncompressed_files": header.hash_of_uncompressed_files.hex(),
        "uncompressed_hash_of_compressed_files": header.uncompressed_hash_of_compressed_files.hex(),
        "default_compression_codec": table.definition.settings.get("default_compression_codec") or "LZ4",
        "projections": [_projection_name(each) for each in table.definition.projections],
        "visible": active,
        "creation_tid": _NO_TRANSACTION,
        "creation_csn": 1,
        "has_lightweight_delete": int(part.has_mask),
        "removal_state": "Cleanup thread hasn't seen this part yet",
        "bytes": part.bytes_on_disk,
        "part_name": str(name),
        **_ttl_columns(part),
    }


def _projection_name(declaration: str) -> str:
    quoted = re.match(r"`((?:[^`\\]|\\.)*)`", declaration)
    return unescape(quoted[1]) if quoted else declaration.split()[0]


def _ttl_columns(part: StoredPart) -> Row:
    row: dict[str, Any] = {}
    for each in part.ttl:
        first, last = (min(max(time, 0), 2**32 - 1) for time in (each.min, each.max))  # the range of DateTime
        if each.kind is TtlKind.ROWS:
            row.update(delete_ttl_info_min=first, delete_ttl_info_max=last)
        elif each.kind is not TtlKind.COLUMN:
            for field, value in (("expression", each.name), ("min", first), ("max", last)):
                row.setdefault(f"{each.kind}_ttl_info.{field}", []).append(value)
    return row


PARTS = SystemTable(_COLUMNS, _rows)


# --- columns that are computed from the rows -----------------------------------------------------------------


async def _ranges_of(table: StoredTable, part: StoredPart, *, strict: bool) -> Mapping[str, Any] | None:
    """Return the part's `_RANGE_COLUMNS` that are not 0 or empty, or None to leave out an unreadable inactive part.

    ClickHouse keeps them in the part's min-max index and `ttl.txt` (IMergeTreeDataPart.cpp, `getMinMaxDate`). Here
    the part's rows are read, once, when a query first needs one of them.

    A corrupted part must not look as if it were from 1970: it raises ClickHouseError if `strict`, or else has NULLs.
    """
    structure, ttl, environment = table.structure, table.definition.ttl, table.environment
    if not part.rows or (_time_column(structure) is None and not _PLACEMENT.search(ttl)):
        return {}
    if part.ranges is None or part.ranges[0] != ttl:
        try:
            job = partial(_ranges, await table.store.files(part.name), structure, ttl, environment.codec)
            part.ranges = ttl, await environment.workers.run("scan", job)
        except ClickHouseError as problem:
            if not strict:
                return dict.fromkeys(_RANGE_COLUMNS)
            if part.state is not PartState.ACTIVE:
                return None
            raise type(problem)(
                f"Cannot read the dates of part {part.name} of {table.full_name}: {problem.message}. Run CHECK TABLE"
            ) from None
    return part.ranges[1]


def _time_column(structure: TableStructure) -> Column | None:
    """Return the only Date that the partition key reads or, if it reads none, the only DateTime or DateTime64.

    ClickHouse: MergeTreeData.cpp, `checkPartitionKeyAndInitMinMax`.
    """
    names = {name for each in structure.partition_key.key.expressions for name in each.columns}
    columns = [each for each in structure.schema.columns if each.name in names]
    found = [each for each in columns if each.type.text == "Date"]
    found = found or [each for each in columns if each.type.text.startswith("DateTime")]
    return found[0] if len(found) == 1 else None


def _ranges(files: PartFiles, structure: TableStructure, ttl: str, codec: PartCodec) -> dict[str, Any]:
    schema, column = structure.schema, _time_column(structure)
    rules = placement_rules(ttl, schema)
    names = [column.name] if column and not rules else schema.stored.names
    rows = pa.concat_tables(batches_as_current(files, schema, codec, [*names, ROW_EXISTS], BATCH_ROWS))
    row: dict[str, Any] = {}
    if column is not None:
        values = rows[column.name]
        if column.type.kind is Kind.DATE:
            days = values.cast(pa.int32()).to_numpy()
            row.update(min_date=int(days.min()), max_date=int(days.max()))
        else:
            ticks = values.cast(pa.int64()).to_numpy()
            seconds = np.sign(ticks) * (np.abs(ticks) // _TICKS[values.type.unit])
            row.update(min_time=int(seconds.min()) % 2**32, max_time=int(seconds.max()) % 2**32)
    for kind, rule in rules:
        times = np.clip(rule.times(rows), 0, 2**32 - 1)
        for field, value in (("expression", rule.name), ("min", int(times.min())), ("max", int(times.max()))):
            row.setdefault(f"{kind}_ttl_info.{field}", []).append(value)
    return row
