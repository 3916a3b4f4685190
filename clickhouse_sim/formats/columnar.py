"""Read Parquet files, and Arrow files and streams, batch by batch."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from typing import BinaryIO

import pyarrow as pa
import pyarrow.compute as pc

from clickhouse_sim.formats.batch import Batch
from clickhouse_sim.formats.blocks import cut
from clickhouse_sim.formats.column_names import Target
from clickhouse_sim.formats.ranges import LAST_SECOND, MOMENTS, leaves, unwrapped
from clickhouse_sim.formats.streams import peeked
from replica.api.errors import CannotParseText, ClickHouseError, reporting_full_tmpdir
from replica.definition.sql_engine.rows import arrow_stream
from replica.schema import DataType, Kind, TableSchema, conform
from replica.schema.conform import shown_value
from replica.schema.types.conversions import is_text

_BATCH_ROWS = 1 << 17
_ARROW_FILE = b"ARROW1"


@dataclass(frozen=True)
class Columns(Batch):
    """`rows` is an Arrow table with the table's column names."""

    def data(self) -> memoryview:
        return arrow_stream(self.rows)

    def cells(self) -> Iterator[tuple[str, str, Batch]]:
        for name in self.rows.column_names:
            yield name, shown_value(self.rows[name][0]), replace(self, rows=self.rows.select([name]))

    def exact(self, schema: TableSchema) -> dict[str, pa.ChunkedArray]:
        """Return, conformed, the columns that need none of ClickHouse's conversion rules."""
        found = {}
        for name in self.rows.column_names:
            with suppress(ClickHouseError):
                pairs = leaves(self.rows[name][:0].combine_chunks(), schema.column(name).type)
                is_same = all(_means_the_same(values.type, data_type) for values, data_type in pairs)
                if is_same or _are_ticks(self.rows[name], schema.column(name).type):
                    found[name] = conform(self.rows.select([name]), schema)[name]
        return found


def _are_ticks(values: pa.ChunkedArray, target: DataType) -> bool:
    """An integer in a DateTime64 counts seconds, unless it is too large for that."""
    is_count = target.kind is Kind.DATETIME64 and pa.types.is_integer(values.type)
    return bool(is_count and (pc.min(values).as_py() or 0) > LAST_SECOND)


def _means_the_same(source: pa.DataType, target: DataType) -> bool:
    if source == pa.uuid():
        return target.kind is Kind.UUID
    if target.kind is Kind.TIME:
        return not pa.types.is_integer(source)  # the engine counts seconds, and `conform` ticks
    if target.kind in (Kind.DATE, Kind.DATE32):
        return not pa.types.is_timestamp(source)
    if target.kind in MOMENTS:
        return bool(pa.types.is_timestamp(source)) or is_text(source)
    if target.kind is Kind.DECIMAL:
        return not pa.types.is_floating(source)
    return True


def columnar_batches(source: BinaryIO, target: Target, block_rows: int, *, is_parquet: bool) -> Iterator[Batch]:
    """Yield the rows. Raises as `Target.match`, and CannotParseText for a damaged file."""
    with opened_columnar(source, is_parquet=is_parquet) as (schema, batches):
        columns = target.match(schema.names)
        for rows in cut(batches, min(block_rows, _BATCH_ROWS)):
            rows.validate()
            named = {name: unwrapped(rows.column(at)) for at, name in enumerate(columns) if name}
            yield Columns("ArrowStream", pa.table(named))


@contextmanager
def opened_columnar(source: BinaryIO, *, is_parquet: bool) -> Iterator[tuple[pa.Schema, Iterable[pa.RecordBatch]]]:
    """Yield the file's schema and batches. Arrow's errors inside the block are raised as CannotParseText."""
    try:
        with reporting_full_tmpdir("The copy of the piped file"), ExitStack() as stack:
            yield _opened(source, stack, is_parquet)
    except (pa.ArrowException, OSError, UnicodeDecodeError) as problem:
        kind = "Parquet file" if is_parquet else "Arrow file or stream"
        raise CannotParseText(f"invalid or corrupted {kind}: {str(problem).splitlines()[0]}") from None


def _opened(source: BinaryIO, stack: ExitStack, is_parquet: bool) -> tuple[pa.Schema, Iterable[pa.RecordBatch]]:
    head, source = peeked(source, len(_ARROW_FILE))
    if not is_parquet and head != _ARROW_FILE:
        stream = pa.ipc.open_stream(source)
        return stream.schema, stream
    if not source.seekable():  # both file formats have their index at the end
        copy = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
        shutil.copyfileobj(source, copy)
        source = copy
    if is_parquet:
        from pyarrow.parquet import ParquetFile  # slow to import, and every SQL statement loads this module

        from clickhouse_sim.formats.int96 import int96_unit

        unit = int96_unit(source)
        file = stack.enter_context(ParquetFile(source, pre_buffer=False, coerce_int96_timestamp_unit=unit))
        return file.schema_arrow, file.iter_batches(batch_size=_BATCH_ROWS)
    file = pa.ipc.open_file(source)
    return file.schema, map(file.get_batch, range(file.num_record_batches))
