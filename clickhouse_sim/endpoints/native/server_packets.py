"""Encode the packets of the server."""

from __future__ import annotations

import struct
from functools import cache

from clickhouse_sim.endpoints.compressed_blocks import compress_blocks
from clickhouse_sim.endpoints.native.protocol import ServerPacket
from clickhouse_sim.formats.native.binary import strings, varints
from clickhouse_sim.formats.native.block import Block
from clickhouse_sim.formats.native.revisions import REVISION, Since
from clickhouse_sim.sql.execute.progress import Summary
from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.engine import connect
from replica.protocol.time_zone import SERVER_ZONE
from replica.schema import TableSchema

PONG = varints(ServerPacket.PONG)
END_OF_STREAM = varints(ServerPacket.END_OF_STREAM)

_EVENT_COLUMNS = {
    "host_name": "String",
    "current_time": "DateTime",
    "thread_id": "UInt64",
    "type": "Enum8('increment' = 1, 'gauge' = 2)",
    "name": "String",
    "value": "Int64",
}


def hello(display_name: str, revision: int) -> bytes:
    major, minor, patch, *_ = _engine_version()
    head = varints(ServerPacket.HELLO) + strings("ClickHouse") + varints(major, minor, REVISION)
    password_rules = varints(0) if revision >= Since.PASSWORD_RULES else b""
    nonce = bytes(8) if revision >= Since.NONCE else b""  # only for a cluster's <secret>, which is not supported
    return head + strings(SERVER_ZONE.name, display_name) + varints(patch) + password_rules + nonce


def data(block: Block, revision: int, compression: str = "", kind: ServerPacket = ServerPacket.DATA) -> bytes:
    body = [block.encoded(revision)]
    return b"".join((varints(kind), strings(""), *(compress_blocks(body, compression) if compression else body)))


def exception(error: ClickHouseError) -> bytes:
    message = f"DB::Exception: {error.message.removesuffix('.')}".encode(errors="backslashreplace").decode()
    head = varints(ServerPacket.EXCEPTION) + struct.pack("<i", error.code)
    return head + strings("DB::Exception", message, "") + b"\x00"  # no stack trace and no nested exception


def progress(added: Summary, nanoseconds: int, revision: int) -> bytes:
    """The client sums these packets, so `added` and `nanoseconds` count from the previous one."""
    total = (added.read_rows, added.read_bytes) if revision >= Since.TOTAL_BYTES else (added.read_rows,)
    written = (added.written_rows, added.written_bytes) if revision >= Since.WRITE_PROGRESS else ()
    elapsed = (nanoseconds,) if revision >= Since.ELAPSED_TIME else ()
    return varints(ServerPacket.PROGRESS, added.read_rows, added.read_bytes, *total, *written, *elapsed)


def profile_info(rows: int, blocks: int, size: int) -> bytes:
    """No LIMIT is reported. Without the last flag, clickhouse-client 18.16 looks for one itself and crashes."""
    return varints(ServerPacket.PROFILE_INFO, rows, blocks, size, False, 0, True)


def table_columns(table: TableSchema, revision: int) -> bytes:
    """Describe the defaults, which clickhouse-client computes for omitted fields. Old clients cannot parse them."""
    if revision < Since.TEXT_SETTINGS or not any(column.default for column in table.columns):
        return b""
    return varints(ServerPacket.TABLE_COLUMNS) + strings("", table.to_text())


@cache
def insert_events(revision: int) -> bytes:
    """Clients wait for a ProfileEvents packet after each block that they send. It is never compressed."""
    if revision < Since.PROFILE_EVENTS_IN_INSERT:
        return b""
    return data(Block.header(_EVENT_COLUMNS.items()), revision, kind=ServerPacket.PROFILE_EVENTS)


@cache
def _engine_version() -> tuple[int, ...]:
    with connect() as connection:
        return tuple(map(int, connection.query("SELECT version()").text.split(".")))
