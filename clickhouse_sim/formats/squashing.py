"""Join the chunks of a parser into the blocks that are deduplicated. ClickHouse: Squashing.cpp."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

import pyarrow as pa

from clickhouse_sim.formats.settings import numeric_setting
from replica.dedup.chunk_number import with_chunk_number
from replica.replication.insert.squashing import Squasher
from replica.schema import TableSchema
from replica.storage.runtime.insert_memory import Reservation

_STRICT = "use_strict_insert_block_limits"


def clickhouse_blocks(
    chunks: Iterable[pa.RecordBatch], schema: TableSchema, settings: Mapping[str, str], memory: Reservation
) -> Iterator[pa.Table]:
    """Yield the blocks of a synchronous INSERT whose source produced these chunks. Raises MemoryLimitExceeded."""
    if isinstance(chunks, list) and len(chunks) == 1 and not numeric_setting(settings, _STRICT):
        memory.hold_block(chunks[0].nbytes)
        yield with_chunk_number(pa.Table.from_batches(chunks), b"0")  # whatever its size, which is costly to measure
        return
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
    is_strict = numeric_setting(settings, _STRICT)
    squasher = Squasher(schema, min_rows, min_bytes, is_strict and numeric_setting(settings, "max_insert_block_size"))
    for chunk in chunks:
        yield from squasher.add(chunk)
    yield from squasher.finish()
