"""Encode and decode a part's rows, as compressed Parquet or as the faster, uncompressed Arrow IPC.

The model uses these instead of ClickHouse's own column format. Both write a canonical form: chunks joined, schema
metadata dropped, zeros under the NULLs. Tables with equal columns and rows thus give equal bytes, under one version
of pyarrow.
"""

from __future__ import annotations

import base64
import io
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import numpy as np
import pyarrow as pa
import pyarrow.ipc as ipc
import pyarrow.parquet as pq

from replica.api.errors import CorruptedData
from replica.storage.runtime.environment import Encoder

_ROWS_PER_GROUP = 1 << 17


@dataclass(frozen=True, slots=True)
class ParquetCodec:
    """Writes `data.parquet`: a zstd-compressed file with page checksums, which any Parquet reader opens."""

    @property
    def file_name(self) -> str:
        return "data.parquet"

    def encode(self, rows: pa.Table) -> bytes:
        return _encoded(self.encoder(rows.schema), rows)

    def encoder(self, schema: pa.Schema) -> Encoder:
        return _ParquetEncoder(_without_metadata(schema))

    def decode(self, data: bytes) -> pa.Table:
        try:
            with pq.ParquetFile(pa.BufferReader(data), page_checksum_verification=True) as file:
                return _validated(_with_schema(file.read(use_threads=False), _schema_as_written(file)))
        except _DECODING_PROBLEMS as problem:
            raise _corrupted(self.file_name, problem) from problem

    def decode_batches(self, data: bytes, names: Sequence[str], max_rows: int) -> Iterator[pa.Table]:
        try:
            with pq.ParquetFile(pa.BufferReader(data), page_checksum_verification=True, pre_buffer=False) as file:
                schema = pa.schema(map(_schema_as_written(file).field, names))
                for group in range(file.num_row_groups):
                    for batch in file.iter_batches(max_rows, [group], list(names), use_threads=False):
                        yield _validated(_with_schema(pa.Table.from_batches([batch]).select(names), schema))
        except (*_DECODING_PROBLEMS, KeyError) as problem:
            raise _corrupted(self.file_name, problem) from problem


@dataclass(frozen=True, slots=True)
class ArrowCodec:
    """Writes `data.arrow`: an uncompressed Arrow IPC file, which costs about as much as a copy."""

    @property
    def file_name(self) -> str:
        return "data.arrow"

    def encode(self, rows: pa.Table) -> bytes:
        return _encoded(self.encoder(rows.schema), rows)

    def encoder(self, schema: pa.Schema) -> Encoder:
        return _ArrowEncoder(_without_metadata(schema))

    def decode(self, data: bytes) -> pa.Table:
        try:
            with ipc.open_file(pa.BufferReader(data)) as reader:
                return _validated(reader.read_all())
        except _DECODING_PROBLEMS as problem:
            raise _corrupted(self.file_name, problem) from problem

    def decode_batches(self, data: bytes, names: Sequence[str], max_rows: int) -> Iterator[pa.Table]:
        rows = self.decode(data)  # refers to `data` without a copy
        if missing := sorted(set(names) - set(rows.column_names)):
            raise _corrupted(self.file_name, ValueError(f"it lacks the columns {missing}"))
        for start in range(0, rows.num_rows, max_rows):
            yield rows.select(names).slice(start, max_rows)


class _ParquetEncoder:
    def __init__(self, schema: pa.Schema) -> None:
        self._schema = schema
        self._sink = io.BytesIO()  # unlike that of Arrow's streams, its value is not copied
        # Every option that shapes the bytes is pinned here, whatever the library's defaults become.
        self._writer = pq.ParquetWriter(
            self._sink,
            schema,
            version="2.6",
            data_page_version="1.0",
            data_page_size=1 << 18,
            write_batch_size=1024,
            use_dictionary=False,  # on distinct values it doubles the time, and zstd finds repeated ones
            compression="zstd",
            compression_level=1,
            write_statistics=False,
            write_page_index=False,
            write_page_checksum=True,
            store_schema=True,
        )

    def add(self, rows: pa.Table) -> None:
        # Parquet stores values and not buffers, so a column in one piece needs no copy.
        columns = [each if _is_one_piece(each) else _canonical_column(each) for each in rows.columns]
        self._writer.write_table(pa.Table.from_arrays(columns, schema=self._schema), _ROWS_PER_GROUP)

    def finish(self) -> bytes:
        self._writer.close()
        return self._sink.getvalue()


class _ArrowEncoder:
    def __init__(self, schema: pa.Schema) -> None:
        self._schema = schema
        self._sink = pa.BufferOutputStream()
        options = ipc.IpcWriteOptions(metadata_version=ipc.MetadataVersion.V5, compression=None, use_threads=False)
        self._writer = ipc.new_file(self._sink, schema, options=options)

    def add(self, rows: pa.Table) -> None:
        self._writer.write_table(_canonical(rows, self._schema))

    def finish(self) -> bytes:
        self._writer.close()
        return bytes(self._sink.getvalue())


def _encoded(encoder: Encoder, rows: pa.Table) -> bytes:
    encoder.add(rows)
    return encoder.finish()


def _with_schema(rows: pa.Table, schema: pa.Schema) -> pa.Table:
    return rows if rows.schema.equals(schema, check_metadata=True) else rows.cast(schema)


def _schema_as_written(file: pq.ParquetFile) -> pa.Schema:
    """Return the Arrow schema stored in the file. Parquet's own lacks some types, such as timestamps in seconds."""
    kept = (file.metadata.metadata or {}).get(b"ARROW:schema")
    if kept is None:
        raise ValueError("its Arrow type metadata is missing")
    return ipc.read_schema(pa.py_buffer(base64.b64decode(kept, validate=True)))


# What pyarrow raises on bytes that are not a file of the format, ArrowException being the base of its own.
_DECODING_PROBLEMS = (pa.ArrowException, OSError, ValueError, OverflowError, MemoryError)


def _without_metadata(schema: pa.Schema) -> pa.Schema:
    return pa.schema([field.remove_metadata() for field in schema])


def _canonical(rows: pa.Table, schema: pa.Schema) -> pa.Table:
    return pa.Table.from_arrays([_canonical_column(column) for column in rows.columns], schema=schema)


def _is_one_piece(column: pa.ChunkedArray) -> bool:
    return column.num_chunks == 1 and not column.type.num_fields


def _canonical_column(column: pa.ChunkedArray) -> pa.Array:
    joined = column.combine_chunks()
    if joined.null_count:
        # Gathering leaves zeros where the source has a NULL over whatever bytes.
        joined = joined.take(pa.array(np.arange(len(joined))))
    return joined


def _validated(rows: pa.Table) -> pa.Table:
    rows.validate(full=True)
    return rows


def _corrupted(file_name: str, problem: Exception) -> CorruptedData:
    return CorruptedData(f"{file_name} cannot be read as the rows of a part: {problem}")
