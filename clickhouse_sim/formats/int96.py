"""Choose the unit in which to read Parquet's INT96 timestamps, which Spark, Hive and Impala write.

They have nanoseconds and any year. Arrow's 64 bits hold only one of the two, and pyarrow wraps around in silence.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import BinaryIO

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow.parquet import ParquetFile

from replica.api.errors import ValueIsOutOfRangeOfDataType


def int96_unit(source: BinaryIO) -> str:
    """Return the finest unit that holds every timestamp. Raises ValueIsOutOfRangeOfDataType if it loses digits."""
    furthest, has_nanoseconds = 0, False
    for millis, nanos in zip(_timestamps(source, "ms"), _timestamps(source, "ns"), strict=True):
        furthest = max(furthest, pc.max(pc.abs(millis)).as_py() or 0)
        fractions = pc.subtract(nanos, pc.multiply(millis, 10**6))  # both sides wrap around alike
        has_nanoseconds |= bool((fractions.to_numpy() % 1000).any())
    if furthest < 2**63 // 10**6:
        return "ns"
    if furthest >= 2**63 // 10**3:
        return "ms"  # far outside the calendar, so its row will be refused
    if has_nanoseconds:
        raise ValueIsOutOfRangeOfDataType(
            "the INT96 timestamps have both nanoseconds and years outside 1678 to 2261, and no type holds both. "
            "Write the file with timestamps in microseconds"
        )
    return "us"


def _timestamps(source: BinaryIO, unit: str) -> Iterator[pa.Array]:
    file = ParquetFile(source, pre_buffer=False, coerce_int96_timestamp_unit=unit)
    if paths := [column.path for column in file.schema if column.physical_type == "INT96"]:
        for batch in file.iter_batches(columns=paths):
            yield from _ticks(batch.to_struct_array())


def _ticks(values: pa.Array) -> Iterator[pa.Array]:
    if pa.types.is_timestamp(values.type):
        yield values.drop_null().cast(pa.int64())
    elif pa.types.is_struct(values.type):
        for field in values.flatten():
            yield from _ticks(field)
    elif pa.types.is_nested(values.type):
        yield from _ticks(values.values)
