"""Join the chunks of a parser into the blocks that are deduplicated. ClickHouse: Squashing.cpp."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

import pyarrow as pa
import pyarrow.compute as pc

from clickhouse_sim.formats.settings import numeric_setting
from replica.dedup.chunk_number import with_chunk_number
from replica.dedup.column_stream import column_stream
from replica.runtime.insert_memory import Reservation
from replica.schema import DataType, TableSchema
from replica.schema.types.wrappers import LowCardinality


def clickhouse_blocks(
    chunks: Iterable[pa.RecordBatch], schema: TableSchema, settings: Mapping[str, str], memory: Reservation
) -> Iterator[pa.Table]:
    """Yield the blocks of a synchronous INSERT whose source produced these chunks. Raises MemoryLimitExceeded."""
    waiting = 0

    def counted() -> Iterator[pa.RecordBatch]:
        nonlocal waiting
        for chunk in chunks:
            waiting += chunk.nbytes
            memory.hold_block(waiting)
            yield chunk

    for block in _joined(counted(), schema, settings):
        yield block
        waiting -= block.nbytes


def _joined(chunks: Iterable[pa.RecordBatch], schema: TableSchema, settings: Mapping[str, str]) -> Iterator[pa.Table]:
    min_rows, min_bytes = (numeric_setting(settings, f"min_insert_block_size_{unit}") for unit in ("rows", "bytes"))
    if numeric_setting(settings, "use_strict_insert_block_limits"):
        return _within_limits(chunks, schema, min_rows, min_bytes, numeric_setting(settings, "max_insert_block_size"))
    return _squashed(chunks, schema, min_rows, min_bytes)


def _within_limits(
    chunks: Iterable[pa.RecordBatch], schema: TableSchema, min_rows: int, min_bytes: int, max_rows: int
) -> Iterator[pa.Table]:
    """Yield a block when it reaches both minimums or the maximum. These blocks are numbered by position."""
    waiting: list[pa.RecordBatch] = []
    rows = size = 0
    for chunk in chunks:
        while chunk.num_rows:
            taken, chunk = chunk[: max_rows - rows], chunk[max_rows - rows :]
            waiting.append(taken)
            rows, size = rows + taken.num_rows, size + _size(taken, schema)
            if rows == max_rows or (rows >= min_rows and size >= min_bytes):
                yield pa.Table.from_batches(waiting)
                waiting, rows, size = [], 0, 0
    if waiting:
        yield pa.Table.from_batches(waiting)


def _squashed(
    chunks: Iterable[pa.RecordBatch], schema: TableSchema, min_rows: int, min_bytes: int
) -> Iterator[pa.Table]:
    """Yield a block as soon as it reaches a nonzero minimum. It carries the number of its last chunk."""

    def is_enough(rows: int, size: int) -> bool:
        return not (min_rows or min_bytes) or 0 < min_rows <= rows or 0 < min_bytes <= size

    waiting: list[pa.RecordBatch] = []
    rows = size = number = 0
    for number, chunk in enumerate(chunks):
        own_size = _size(chunk, schema)
        if waiting and is_enough(chunk.num_rows, own_size):
            yield _block(waiting, number - 1)
            waiting, rows, size = [], 0, 0
        waiting.append(chunk)
        rows, size = rows + chunk.num_rows, size + own_size
        if is_enough(rows, size):
            yield _block(waiting, number)
            waiting, rows, size = [], 0, 0
    if waiting:
        yield _block(waiting, number)


def _block(chunks: list[pa.RecordBatch], number: int) -> pa.Table:
    return with_chunk_number(pa.Table.from_batches(chunks), b"%d" % number)


def _size(chunk: pa.RecordBatch, schema: TableSchema) -> int:
    return sum(_bytes_in_memory(chunk[each.name], each.type) for each in schema.columns)


def _bytes_in_memory(values: pa.Array, data_type: DataType) -> int:
    """Return ClickHouse's `byteSize`, which for most types is the size of what is hashed."""
    if not isinstance(data_type, LowCardinality):
        return sum(piece.nbytes for piece in column_stream(values, data_type))
    inner = data_type.inner.with_nullable(False)
    keys = pc.unique(
        pa.concat_arrays([pa.array([inner.zero, None if data_type.nullable else inner.zero], inner.arrow), values])
    )
    index_width = next(width for width in (1, 2, 4, 8) if len(keys) <= 256**width)
    return len(values) * index_width + _bytes_in_memory(inner.filled(keys), inner)
