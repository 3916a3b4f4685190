"""The proxy for the native protocol. A client's connection stays with one server, which has its session."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain

from clickhouse_sim.endpoints.native import server_packets
from clickhouse_sim.endpoints.native.client_packets import read_query
from clickhouse_sim.endpoints.native.protocol import ClientPacket, ServerPacket
from clickhouse_sim.formats.native.binary import Reader, strings, varints
from clickhouse_sim.formats.native.block import Block, read_block
from clickhouse_sim.formats.native.revisions import Since
from clickhouse_sim.sql.text.script import next_statement
from clickhouse_sim.verify.backends.proxy.protocols import native_packets as packets
from clickhouse_sim.verify.backends.proxy.protocols.native_packets import Tap
from clickhouse_sim.verify.backends.proxy.protocols.request import (
    Handler,
    Request,
    Sample,
    Session,
    Sink,
    Wire,
    readable,
    replayed,
    spool,
)
from clickhouse_sim.verify.reading.connection import Server
from clickhouse_sim.verify.statements.description import Refusal
from replica.api.errors import CannotReadAllData, ClickHouseError, NetworkError, SqlSyntaxError
from replica.api.fault_points import ConnectionDropped


@dataclass(eq=False)
class _Side:
    wire: Wire

    def __post_init__(self) -> None:
        self.tap = Tap(iter(self.wire.receive, b""))

    def next_kind(self) -> int | None:
        """Wait for the next packet, without reading it. Return None after a disconnect."""
        return None if self.tap.at_end() else self.tap.peek(1)[0]


def _first_ready(*sides: _Side, seconds: float | None = None) -> _Side | None:
    wires = [side.wire for side in sides if side.tap.available] or readable([side.wire for side in sides], seconds)
    return next((side for side in sides if side.wire in wires), None)


def serve_native(wire: Wire, handler: Handler, name: str) -> None:
    client = _Side(wire)
    try:
        if client.tap.varint() != ClientPacket.HELLO:
            raise Refusal("a client does not speak the native protocol on its port")
        server = handler.route(name)
        with closing(Wire(server.connect(handler.native_port(server)))) as upstream:
            _Connection(client, _Side(upstream), server, handler.session(server)).serve(handler)
    except CannotReadAllData:
        return  # one side has left between two statements
    except ClickHouseError as error:
        handler.lost_track(error.message)
        wire.send(server_packets.exception(error))


@dataclass(eq=False)
class _Connection:
    client: _Side
    upstream: _Side
    server: Server
    session: Session
    revision: int = 0

    def serve(self, handler: Handler) -> None:
        client, upstream = self.client, self.upstream
        self._greet(handler.existing(self.server, handler.database))
        while client.wire.is_open:
            if _first_ready(upstream, client) is upstream:
                if upstream.tap.varint() == ServerPacket.EXCEPTION:  # otherwise Pong
                    packets.read_exception(upstream.tap)
                client.wire.send(upstream.tap.take())
            elif (kind := client.tap.varint()) == ClientPacket.QUERY:
                with ExitStack() as files:
                    handler.serve(NativeRequest(self, files))
            elif kind in (ClientPacket.PING, ClientPacket.CANCEL):
                upstream.wire.send(client.tap.take())
            else:
                raise Refusal(f"a client sent a packet of type {kind} outside a query")

    def _greet(self, default_database: str) -> None:
        client, upstream = self.client, self.upstream
        head, revision = packets.read_greeting(client.tap)
        database, user, password = client.tap.string() or default_database, client.tap.string(), client.tap.string()
        client.tap.take()
        if user.startswith(" "):
            raise Refusal("a client logs in with a key, a token or a cluster's secret instead of a password")
        if database:
            self.session.context = replace(self.session.context, database=database)
        upstream.wire.send(head + strings(database, user, password))
        if upstream.next_kind() != ServerPacket.HELLO:
            return  # `serve` passes on the exception
        upstream.tap.varint()
        hello, self.revision = packets.read_server_hello(upstream.tap, revision)
        client.wire.send(hello)
        if self.revision >= Since.ADDENDUM:
            client.tap.string()
            upstream.wire.send(client.tap.take())


class NativeRequest(Request):
    """An insert has to start on the server before its data arrives, because the client waits for the columns."""

    def __init__(self, connection: _Connection, files: ExitStack) -> None:
        self._client, self._upstream, self._revision = connection.client, connection.upstream, connection.revision
        self.server, self.session = connection.server, connection.session
        self._query, self._blocks, self._held = (files.enter_context(spool()) for _ in range(3))
        self.local_port = self._upstream.wire.socket.getsockname()[1]
        tap = self._client.tap
        tap.sink = self._query.write
        query = read_query(tap, self._revision)
        self._is_compressed, columns = query.is_compressed, 1
        while columns:  # external tables, and then an empty block
            if tap.varint() != ClientPacket.DATA:
                raise Refusal("a client sent another packet than Data after its query")
            columns, _ = packets.skip_data(tap, self._revision, self._is_compressed)
        tap.flush()
        known = self.session.context
        settings, parameters = {**known.settings, **query.settings}, {**known.parameters, **query.parameters}
        self.context = replace(known, settings=settings, parameters=parameters)
        self.text, self.query_id = query.text.decode(errors="surrogateescape"), query.id
        self._is_started = self._takes_blocks = self._awaits_blocks = False
        self._error: ClickHouseError | None = None
        self._last = b""  # the packet that ended the query
        self._packet_sizes: list[int] = []  # of those in `_blocks`
        self._answered_blocks = 0
        self._find_data()

    def _find_data(self) -> None:
        self.sample = Sample(bytes)
        with suppress(SqlSyntaxError):
            _, end, data_format = next_statement(self.text)
            reads_inline_data = self.server.version >= (19,)  # earlier ClickHouse releases ask for blocks in any case
            if data_format and reads_inline_data and self.text[end:].strip("; \t\r\n"):
                self.has_data = True
                self.sample.add(self.text[end:].encode(errors="surrogateescape"))
            elif data_format:
                self._takes_blocks = True
                self.sample = Sample(partial(packets.as_native_format, self._revision))
                self.sample.format = "Native"

    @property
    def address(self) -> object:
        return self._client.wire.address

    def has_left(self) -> bool:
        return (self._client.tap.peek(1) or self._client.wire.peek()) in (b"", varints(ClientPacket.CANCEL))

    def cut_off(self, error: ClickHouseError) -> None:
        if not isinstance(error, ConnectionDropped):
            self._client.wire.send(server_packets.exception(error))
        self._client.wire.shut_down()

    def receive(self) -> None:
        if not self._takes_blocks:
            return
        self._start()
        while not (self._last or self._awaits_blocks):
            self._pass_server_packet(self._client.wire.send)
        while self._awaits_blocks:
            start = self._blocks.tell()
            kind = self._pass_client_packet(self._blocks.write)
            self._packet_sizes.append(self._blocks.tell() - start)
            if kind == ClientPacket.DATA and self._awaits_blocks and self._revision >= Since.PROFILE_EVENTS_IN_INSERT:
                self._client.wire.send(server_packets.insert_events(self._revision))  # some clients wait for it
                self._answered_blocks += 1

    def forward(self, *, is_read: bool, holds_response: bool) -> ClickHouseError | None:
        client, upstream = self._client, self._upstream
        sink = self._held.write if holds_response else client.wire.send
        if not self._takes_blocks:
            self.before_effect()
        self._start()
        self._blocks.seek(0)
        for size in self._packet_sizes:
            while size:
                upstream.wire.send(piece := self._blocks.read(min(size, 2**20)))
                size -= len(piece)
            while not self._last and _first_ready(upstream, seconds=0):
                self._pass_server_packet(sink)
        self._packet_sizes.clear()
        sides = [upstream, client] if client.wire.is_open else [upstream]
        while not self._last:
            if _first_ready(*sides) is upstream:
                self._pass_server_packet(sink)
            elif self._awaits_blocks or client.next_kind() not in (None, ClientPacket.QUERY):
                self.before_effect()
                self._pass_client_packet(upstream.wire.send)
            else:
                sides.remove(client)
                if is_read and client.next_kind() is None:
                    upstream.wire.send(varints(ClientPacket.CANCEL))
        self.has_result = is_read and not self._error
        return self._error

    def finish(self) -> None:
        for piece in chain(replayed(self._held), [self._last]):
            self._client.wire.send(piece)
        self._client.wire.is_open &= not self._awaits_blocks

    def fail(self, error: ClickHouseError) -> None:
        self._end_without_rows()
        if isinstance(error, ConnectionDropped):
            self._client.wire.shut_down()
        self._client.wire.send(server_packets.exception(error))
        self._client.wire.is_open &= bool(self._last) or not self._is_started

    def acknowledge(self) -> None:
        self._end_without_rows()
        events = server_packets.insert_events(self._revision) if self._is_started else b""
        self._client.wire.send(events + server_packets.END_OF_STREAM)

    def break_off(self, error: ClickHouseError) -> None:
        tap = Tap(replayed(self._held))
        while not tap.at_end():
            if (kind := tap.varint()) != ServerPacket.DATA:
                packets.skip_server_packet(tap, kind, self._revision, self._is_compressed)
                continue
            packets.skip_data(tap, self._revision, self._is_compressed, (pieces := list[bytes]()).append)
            block = read_block(Reader(pieces), self._revision)
            self._client.wire.send(self._data(packets.first_row(block) if block.rows else block))
            if block.rows:
                break
        self.fail(error)

    def _start(self) -> None:
        if self._is_started:
            return
        for piece in replayed(self._query):
            self._upstream.wire.send(piece)
        self._is_started = True

    def _end_without_rows(self) -> None:
        """End an insert whose blocks were held, so that the session continues."""
        if self._packet_sizes and not self._awaits_blocks:
            self._upstream.wire.send(varints(ClientPacket.DATA) + self._data(Block())[1:])
            while not self._last:
                self._pass_server_packet(len)

    def _data(self, block: Block) -> bytes:
        return server_packets.data(block, self._revision, "LZ4" if self._is_compressed else "")

    def _pass_client_packet(self, sink: Sink) -> int:
        tap = self._client.tap
        tap.sink = sink
        with _following(CannotReadAllData("The client closed the connection before the end of its data")):
            if (kind := tap.varint()) == ClientPacket.DATA:
                columns, rows = packets.skip_data(tap, self._revision, self._is_compressed, self.sample.add)
                self._awaits_blocks, self._takes_blocks = columns > 0, False
                self.has_data |= rows > 0
            elif kind == ClientPacket.CANCEL:
                self._awaits_blocks = False
            elif kind != ClientPacket.PING:
                raise Refusal(f"a client sent a packet of type {kind} during a query")
        tap.flush()
        return kind

    def _pass_server_packet(self, sink: Sink) -> None:
        tap = self._upstream.tap
        with _following(NetworkError(f"{self.server.url} closed a native connection")):
            if (kind := tap.varint()) in (ServerPacket.EXCEPTION, ServerPacket.END_OF_STREAM):
                tap.sink = (pieces := list[bytes]()).append
                self._error = packets.read_exception(tap) if kind == ServerPacket.EXCEPTION else None
                self._last = b"".join([*pieces, tap.take()])
                return
            is_answered = kind == ServerPacket.PROFILE_EVENTS and self._answered_blocks > 0
            self._answered_blocks -= is_answered
            tap.sink = len if is_answered else sink
            packets.skip_server_packet(tap, kind, self._revision, self._is_compressed)
        tap.flush()
        self._awaits_blocks |= kind == ServerPacket.DATA and self._takes_blocks


@contextmanager
def _following(after_disconnect: ClickHouseError) -> Iterator[None]:
    try:
        yield
    except CannotReadAllData:
        raise after_disconnect from None
    except ClickHouseError as error:
        raise Refusal(f"its packets cannot be followed: {error.message}") from None
