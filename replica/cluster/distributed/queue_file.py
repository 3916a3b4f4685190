"""The file of one queued block: a line of versioned JSON, then the rows as an Arrow stream.

The JSON has a checksum of its own and that of the rows. ClickHouse: DistributedAsyncInsertHeader.cpp.
"""

from __future__ import annotations

import json
import zlib
from dataclasses import dataclass

import pyarrow as pa

from replica.api.commands import InsertOptions, from_json, to_json
from replica.api.errors import BadArguments, ChecksumDoesntMatch, UnknownFormatVersion
from replica.cluster.distributed.shard_insert import one_batch
from replica.replication.insert.squashing import byte_size
from replica.schema import Column, TableSchema
from replica.schema.types import parse_type
from replica.storage.parts import versioned_json

FORMAT_VERSION = 1


@dataclass(frozen=True, slots=True)
class Header:
    """The INSERT that a file holds. Only files with equal headers share a batch."""

    table: tuple[str, str]
    options: InsertOptions
    columns: TableSchema


@dataclass(frozen=True, slots=True)
class QueuedBlock:
    """`size` is ClickHouse's size of the rows in memory."""

    header: Header
    rows: pa.Table
    size: int


def encode(header: Header, rows: pa.Table) -> bytes:
    batch, sink = one_batch(rows), pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, batch.schema, options=pa.ipc.IpcWriteOptions(compression="lz4")) as writer:
        writer.write_batch(batch)
    payload = sink.getvalue().to_pybytes()
    record = {
        "table": header.table,
        "options": json.loads(to_json(header.options)),
        "columns": [(each.name, each.type.text) for each in header.columns.columns],
        "size": byte_size(batch, header.columns),
        "rows_checksum": zlib.crc32(payload),
    }
    return b"%b\n%b" % (versioned_json.encode(record, FORMAT_VERSION), payload)


def decode(data: bytes, path: str) -> QueuedBlock:
    """Raises ChecksumDoesntMatch for a damaged or incomplete file, and UnknownFormatVersion."""
    line, _, payload = data.partition(b"\n")
    try:
        record = versioned_json.decode(line, FORMAT_VERSION)
        if record["rows_checksum"] != zlib.crc32(payload):
            raise ValueError("the checksum of its rows does not match")
        database, table = record["table"]
        columns = TableSchema(tuple(Column(name, parse_type(text)) for name, text in record["columns"]))
        if record["options"].get("max_partitions_per_insert_block") is None:  # chsim before 0.8 then allowed 1,000
            record["options"]["max_partitions_per_insert_block"] = 1000
        header = Header((database, table), from_json(json.dumps(record["options"])), columns)
        return QueuedBlock(header, pa.ipc.open_stream(payload).read_all(), record["size"])
    except versioned_json.NewerFormat as problem:
        raise UnknownFormatVersion(f"{path} {problem}") from None
    except (ValueError, KeyError, TypeError, AttributeError, BadArguments) as problem:
        raise ChecksumDoesntMatch(f"{path} is damaged or incomplete ({problem})") from None
