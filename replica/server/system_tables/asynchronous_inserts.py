"""system.asynchronous_inserts: what waits on this server to be inserted; system.asynchronous_insert_log: what did."""

from __future__ import annotations

from replica.protocol.time_zone import SERVER_ZONE
from replica.replication.async_insert.buffers import Buffer
from replica.replication.async_insert.queue import FlushedInsert
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row

_FORMAT = "Arrow"

_WAITING = Columns.parse("""
    query String
    database String
    table String
    format String
    first_update DateTime64(6)
    total_bytes UInt64
    entries.query_id Array(String)
    entries.bytes Array(UInt64)
""")

_FLUSHED = Columns.parse("""
    hostname LowCardinality(String)
    event_date Date
    event_time DateTime
    event_time_microseconds DateTime64(6)
    query String
    database String
    table String
    format String
    query_id String
    bytes UInt64
    rows UInt64
    exception String
    status Enum8('Ok' = 0, 'ParsingError' = 1, 'FlushError' = 2)
    data_kind Enum8('Parsed' = 0, 'Preprocessed' = 1)
    flush_time DateTime
    flush_time_microseconds DateTime64(6)
    flush_query_id String
    timeout_milliseconds UInt64
""")


async def _waiting(asked: Asked) -> list[Row]:
    return [_buffer(each) for each in asked.async_inserts]


def _buffer(buffer: Buffer) -> Row:
    return {
        "query": buffer.shape.query,
        "database": buffer.shape.database,
        "table": buffer.shape.table,
        "format": _FORMAT,
        "first_update": round(buffer.inserts[0].came * 1_000_000),
        "total_bytes": buffer.bytes,
        "entries.query_id": [each.query_id for each in buffer.inserts],
        "entries.bytes": [each.block.nbytes for each in buffer.inserts],
    }


async def _flushed(asked: Asked) -> list[Row]:
    return [_insert(each, asked.server_name) for each in asked.async_inserts.log]


def _insert(each: FlushedInsert, server_name: str) -> Row:
    shape, insert = each.shape, each.insert
    return {
        "hostname": server_name,
        "event_date": SERVER_ZONE.date_of(insert.came),
        "event_time": int(insert.came),
        "event_time_microseconds": round(insert.came * 1_000_000),
        "query": shape.query,
        "database": shape.database,
        "table": shape.table,
        "format": _FORMAT,
        "query_id": insert.query_id,
        "bytes": each.bytes,
        "rows": each.rows,
        "exception": each.exception,
        "status": "FlushError" if each.exception else "Ok",
        "data_kind": "Preprocessed",
        "flush_time": int(each.flushed),
        "flush_time_microseconds": round(each.flushed * 1_000_000),
        "flush_query_id": each.flush_query_id,
        "timeout_milliseconds": each.timeout_ms,
    }


ASYNCHRONOUS_INSERTS = SystemTable(_WAITING, _waiting)
ASYNCHRONOUS_INSERT_LOG = SystemTable(_FLUSHED, _flushed)
