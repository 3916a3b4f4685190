"""Find where the packets of the native protocol end, while their bytes pass unchanged (TCPHandler.cpp)."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import replace

from clickhouse_sim.endpoints.compressed_blocks import decompress_blocks
from clickhouse_sim.endpoints.native.protocol import ClientPacket, ServerPacket
from clickhouse_sim.formats.chunked_file import CHUNK_BYTES
from clickhouse_sim.formats.native.binary import Reader, strings, varints
from clickhouse_sim.formats.native.block import Block, blocks_in, read_block, read_block_size, read_column_name
from clickhouse_sim.formats.native.layouts import skip_column
from clickhouse_sim.formats.native.revisions import OLDEST_REVISION, Since
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.verify.backends.proxy.protocols.request import Sink, Wire
from clickhouse_sim.verify.reading.connection import Server, server_error
from clickhouse_sim.verify.statements.description import Refusal
from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.engine import connect

LATEST_REVISION = int(Since.TOTAL_BYTES)
"""The proxy offers no later one to either side. Those add sparse columns and other framings."""

_LOG = 10
_HELLO_SECONDS = 10.0


class Tap(Reader):
    """Passes the bytes that it has read to `sink`, so that no column is in memory as a whole."""

    def __init__(self, chunks: Iterable[bytes], sink: Sink = len) -> None:
        super().__init__(chunks, sys.maxsize)
        self.sink = sink

    def take(self) -> bytes:
        """Return the bytes that were read and have not reached the sink."""
        data = self.since(0)
        self.start_message(sys.maxsize)
        return data

    def flush(self) -> None:
        self.sink(self.take())

    def skip(self, size: int) -> None:
        while size:
            if self.position >= CHUNK_BYTES:
                self.flush()
            super().skip(step := min(size, CHUNK_BYTES))
            size -= step

    def read(self, size: int) -> bytes:
        if self.position >= CHUNK_BYTES:
            self.flush()
        super().skip(size)
        return self.since(self.position - size)


def skip_data(tap: Tap, revision: int, is_compressed: bool, copy: Sink = len) -> tuple[int, int]:
    """Read a Data packet after its type, and return its numbers of columns and rows. `copy` gets the plain block."""
    tap.string()
    tap.flush()
    sink = tap.sink
    source = Tap(decompress_blocks(tap, verify=False)) if is_compressed else tap
    source.sink = copy if is_compressed else lambda data: (copy(data), sink(data))
    columns, rows = read_block_size(source, revision)
    for _ in range(columns):
        skip_column(source, read_column_name(source, revision)[1], rows)
    source.flush()
    tap.sink = sink
    return columns, rows


def skip_server_packet(tap: Tap, kind: int, revision: int, is_compressed: bool) -> None:
    """Read a packet that does not end a query, after its type."""
    numbers = 0
    if kind in (ServerPacket.DATA, ServerPacket.TOTALS, ServerPacket.EXTREMES):
        skip_data(tap, revision, is_compressed)
    elif kind in (_LOG, ServerPacket.PROFILE_EVENTS):
        skip_data(tap, revision, False)
    elif kind == ServerPacket.PROGRESS:
        added = {Since.WRITE_PROGRESS: 2, Since.ELAPSED_TIME: 1, Since.TOTAL_BYTES: 1}
        numbers = 3 + sum(count for since, count in added.items() if revision >= since)
    elif kind == ServerPacket.PROFILE_INFO:
        numbers = 6
    elif kind == ServerPacket.TABLE_COLUMNS:
        tap.skip_strings(2)
    elif kind != ServerPacket.PONG:
        raise Refusal(f"the server sent a packet of the unknown type {kind}")
    for _ in range(numbers):
        tap.varint()


def read_exception(reader: Reader) -> ClickHouseError:
    code = int.from_bytes(reader.read(4), "little")
    _name, message, _trace = reader.string(), reader.string(), reader.string()
    if reader.byte():
        read_exception(reader)
    return server_error(code, message)


def read_greeting(tap: Tap) -> tuple[bytes, int]:
    """Read how either Hello begins, after its type. Return it with the revision to offer, and that revision."""
    tap.string(), tap.varint(), tap.varint()
    head, revision = tap.take(), min(tap.varint(), LATEST_REVISION)
    tap.take()
    if revision < OLDEST_REVISION:
        raise Refusal(f"revision {revision} of the native protocol is older than {OLDEST_REVISION}")
    return head + varints(revision), revision


def read_server_hello(tap: Tap, client_revision: int) -> tuple[bytes, int]:
    """As `read_greeting`, for the whole packet and the revision of the connection."""
    head, revision = read_greeting(tap)
    revision = min(revision, client_revision)
    tap.skip_strings(2)  # the time zone and the display name
    tap.varint()
    if revision >= Since.PASSWORD_RULES:
        tap.skip_strings(2 * tap.varint())
    tap.skip(8 if revision >= Since.NONCE else 0)
    return head + tap.take(), revision


def find_native_port(server: Server, ledger: TableName) -> int:
    """Return the server's native port. Raises Refusal.

    A container may publish another port than the server reports, so a port counts only if the ledger is behind it.
    """
    reason = "the server does not report it"
    for port in [server.native_port] if server.native_port else _reported_ports(server):
        try:
            if _has_table(server, port, ledger):
                return port
            reason = f"port {port} leads to another server"
        except ClickHouseError as error:
            reason = error.message
    raise Refusal(
        f"the native port of {server.url} was not found ({reason}). Give it in --against, as "
        f"'{server.url}?native_port=PORT'"
    )


def _reported_ports(server: Server) -> Iterator[int]:
    plain = ("DISTINCT port FROM system.clusters WHERE is_local", "tcpPort()")
    for selected in ("getServerPort('tcp_port_secure')",) if server.is_secure else plain:
        with suppress(ClickHouseError):  # old ClickHouse lacks the function
            yield from map(int, server.column(f"SELECT {selected}"))


def _has_table(server: Server, port: int, table: TableName) -> bool:
    """Ask over the native protocol. Raises ClickHouseError."""
    with closing(Wire(server.connect(port))) as wire:
        wire.socket.settimeout(_HELLO_SECONDS)
        tap = Tap(iter(wire.receive, b""))
        hello = varints(ClientPacket.HELLO) + strings("chsim verify") + varints(1, 1, OLDEST_REVISION)
        wire.send(hello + strings("", server.user, server.password))
        if (kind := tap.varint()) == ServerPacket.HELLO:
            read_server_hello(tap, OLDEST_REVISION)
            wire.send(varints(ClientPacket.TABLES_STATUS_REQUEST, 1) + strings(table.database, table.table))
            kind = tap.varint()
        if kind == ServerPacket.EXCEPTION:
            raise read_exception(tap)
        return kind == ServerPacket.TABLES_STATUS_RESPONSE and tap.varint() == 1


def as_native_format(revision: int, blocks: bytes) -> bytes:
    reader, found = Reader([blocks]), []
    while not reader.at_end():
        found.append(read_block(reader, revision))
    return b"".join(block.encoded() for block in found if block.rows)


def first_row(block: Block) -> Block:
    """Return the whole block if the engine cannot divide it."""
    try:
        with connect() as connection:
            sql = f"SELECT * FROM format(Native, x'{block.encoded().hex()}') LIMIT 1"
            row = next(blocks_in(connection.query(sql, "Native").data))
    except ClickHouseError:
        return block
    return Block(tuple(replace(old, data=new.data) for old, new in zip(block.columns, row.columns, strict=True)), 1)
