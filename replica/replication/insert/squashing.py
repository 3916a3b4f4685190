"""Join the chunks of an INSERT into the blocks that are deduplicated. ClickHouse: Squashing.cpp."""

from __future__ import annotations

import pyarrow as pa
import pyarrow.compute as pc

from replica.dedup.chunk_number import with_chunk_number
from replica.dedup.column_stream import column_stream
from replica.schema import DataType, TableSchema
from replica.schema.types.wrappers import LowCardinality


class Squasher:
    """A block is complete when it reaches a nonzero minimum, and carries the number of its last chunk.

    With `max_rows` (use_strict_insert_block_limits), it is complete when it reaches both minimums or the maximum.
    Those blocks are numbered by position.
    """

    def __init__(
        self, schema: TableSchema, min_rows: int, min_bytes: int, max_rows: int = 0, first_number: int = 0
    ) -> None:
        self._schema = schema
        self._min_rows = min_rows
        self._min_bytes = min_bytes
        self._max_rows = max_rows
        self._number = first_number - 1
        self._waiting: list[pa.RecordBatch] = []
        self._rows = self._bytes = 0

    def add(self, chunk: pa.RecordBatch) -> list[pa.Table]:
        """Return the blocks that this chunk completes."""
        if self._max_rows:
            return self._add_within_limits(chunk)
        size = byte_size(chunk, self._schema)
        blocks = self.finish() if self._is_enough(chunk.num_rows, size) else []
        self._number += 1
        self._keep(chunk, size)
        return blocks + self.finish() if self._is_enough(self._rows, self._bytes) else blocks

    def finish(self) -> list[pa.Table]:
        """Return the block of the waiting chunks, if any."""
        waiting, self._waiting, self._rows, self._bytes = self._waiting, [], 0, 0
        if not waiting:
            return []
        block = pa.Table.from_batches(waiting)
        return [block if self._max_rows else with_chunk_number(block, b"%d" % self._number)]

    def _add_within_limits(self, chunk: pa.RecordBatch) -> list[pa.Table]:
        blocks = []
        while chunk.num_rows:
            taken, chunk = chunk[: self._max_rows - self._rows], chunk[self._max_rows - self._rows :]
            self._keep(taken, byte_size(taken, self._schema))
            if self._rows == self._max_rows or (self._rows >= self._min_rows and self._bytes >= self._min_bytes):
                blocks += self.finish()
        return blocks

    def _keep(self, chunk: pa.RecordBatch, size: int) -> None:
        self._waiting.append(chunk)
        self._rows += chunk.num_rows
        self._bytes += size

    def _is_enough(self, rows: int, size: int) -> bool:
        return not (self._min_rows or self._min_bytes) or 0 < self._min_rows <= rows or 0 < self._min_bytes <= size


def byte_size(chunk: pa.RecordBatch, schema: TableSchema) -> int:
    """Return ClickHouse's `byteSize`, which for most types is the size of what is hashed."""
    return sum(_bytes_in_memory(chunk[each.name], each.type) for each in schema.columns)


def _bytes_in_memory(values: pa.Array, data_type: DataType) -> int:
    if not isinstance(data_type, LowCardinality):
        return sum(piece.nbytes for piece in column_stream(values, data_type))
    inner = data_type.inner.with_nullable(False)
    keys = pc.unique(
        pa.concat_arrays([pa.array([inner.zero, None if data_type.nullable else inner.zero], inner.arrow), values])
    )
    index_width = next(width for width in (1, 2, 4, 8) if len(keys) <= 256**width)
    return len(values) * index_width + _bytes_in_memory(inner.filled(keys), inner)
