"""Run one query of a connection and exchange its blocks. Everything here blocks."""

from __future__ import annotations

import io
import socket
import time
import uuid
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from functools import partial

from clickhouse_sim.endpoints.native import forwarded, server_packets
from clickhouse_sim.endpoints.native.channel import Channel
from clickhouse_sim.endpoints.native.client_packets import Query, read_data
from clickhouse_sim.endpoints.native.protocol import ClientPacket, ServerPacket, unexpected_packet
from clickhouse_sim.endpoints.native.results import insert_header, result_blocks
from clickhouse_sim.endpoints.service import Service
from clickhouse_sim.formats.native.block import Block
from clickhouse_sim.sql.execute.progress import NATIVE, Progress, Summary
from clickhouse_sim.sql.execute.request import Client, Request, StatementObserver, result_failure, run_request
from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.session import Session
from clickhouse_sim.sql.session.temporary.external import ExternalTable, external_tables
from clickhouse_sim.sql.statements.insert.insert import ClientBlocks
from clickhouse_sim.sql.text.script import next_statement
from replica.api.errors import ClickHouseError, IncompatibleColumns, NetworkError, QueryWasCancelled
from replica.api.fault_points import ConnectionDropped
from replica.definition.sql_engine.syntax import to_sql
from replica.schema import TableSchema
from replica.storage.runtime.insert_memory import INSERT_MEMORY, Reservation

_CANCEL = bytes([ClientPacket.CANCEL])


class NativeQuery(Client):
    def __init__(self, service: Service, session: Session, channel: Channel, revision: int, query: Query) -> None:
        self._service = service
        self._session = session
        self._channel = channel
        self._revision = revision
        self._query = query
        self._id = query.id or str(uuid.uuid4())
        settings = {**session.context.settings, **query.settings}
        self._compression = (settings.get("network_compression_method") or "LZ4") if query.is_compressed else ""
        self._replaces = settings.get("replace_running_query", "").lower() in ("1", "true")
        self._reported_ns = time.monotonic_ns()
        self._expects_data = True  # the client has yet to send the empty block that ends its data
        self._takes_blocks = self._is_read_only = self._is_cancelled_by_client = False
        self.cancellation = Cancellation()

    def run(self) -> None:
        """Send the result or the error. Raises ClickHouseError if the connection cannot serve another query.

        The query id is free before the client sees the last packet.
        """
        try:
            last = self._execute() + server_packets.END_OF_STREAM
        except ClickHouseError as error:
            if self._expects_data or isinstance(error, ConnectionDropped):
                raise
            is_requested = self._is_cancelled_by_client and isinstance(error, QueryWasCancelled)
            last = server_packets.END_OF_STREAM if is_requested else server_packets.exception(error)
        self._channel.send(last)

    def check_client(self) -> None:
        """From any thread, cancel the query on a Cancel packet, and a read-only one on a disconnect."""
        if self._expects_data or self._is_cancelled_by_client:
            return
        byte = self._channel.peek()
        if self._takes_blocks:  # checked after peeking, because the byte may then belong to a block
            return
        if byte == _CANCEL or (byte == b"" and self._is_read_only):
            self._is_cancelled_by_client = bool(byte)  # after a half-close, the result must not look complete
            self.cancellation.cancel()

    @property
    def address(self) -> object:
        return self._channel.address

    def has_left(self) -> bool:
        return self._is_cancelled_by_client or self._channel.peek() == b""

    def is_cancelled(self) -> bool:
        return self.cancellation.is_cancelled

    def cut_off(self, error: ClickHouseError) -> None:
        if not isinstance(error, ConnectionDropped):
            with suppress(NetworkError):
                self._channel.send(server_packets.exception(error))
        self._channel.shut_down(socket.SHUT_RDWR)

    def _execute(self) -> bytes:
        """Return the packets that precede EndOfStream."""
        external: dict[str, list[Block]] = {}
        with INSERT_MEMORY.reservation() as memory:
            for name, block in self._received_blocks(memory):
                memory.add_data(sum(len(column.data) for column in block.columns))
                external.setdefault(name or "_data", []).append(block)
        tables = [ExternalTable.of_blocks(*each) for each in external.items()]
        forwarded.require_complete(self._query)
        if self._query.is_forwarded:
            forwarded.require_independent(next_statement(self._query.text.decode(errors="surrogateescape"))[0])
        with (
            self._service.observer() as observer,  # first, so that it sees a taken id
            ExitStack() as registration,
        ):
            progress = registration.enter_context(
                self._service.queries.register(self._id, self.cancellation, replace=self._replaces, interface=NATIVE)
            )
            registration.enter_context(external_tables(tables, self._session, self._settings()))
            observer.client, self.registration = self, registration
            response = run_request(self._request(observer, progress), self._session, self._service.servers)
            self._is_read_only = response.is_read_only
            if response.rows is not None:
                if failure := result_failure(response, observer):
                    self._send_first_row(response.rows)
                    raise failure
                return self._send_rows(response.rows, response.summary)
            if response.summary.written_rows and self._channel.peek() in (b"", _CANCEL):
                self._service.on_abandoned_insert()
        if not self._takes_blocks:
            return self._progress(response.summary)
        events = self._insert_events()
        return events + self._progress(response.summary) if events else b""

    def _insert_events(self) -> bytes:
        """Old clients and forwarding servers (`RemoteInserter.cpp`) accept neither events nor progress."""
        return b"" if self._query.is_forwarded else server_packets.insert_events(self._revision)

    def _settings(self) -> Mapping[str, str]:
        return forwarded.own_settings(self._query) if self._query.is_forwarded else self._query.settings

    def _request(self, observer: StatementObserver, progress: Progress) -> Request:
        return Request(
            source=io.BytesIO(self._query.text),
            settings=self._settings(),
            parameters=self._query.parameters,
            query_id=self._id,
            user=self._service.credentials.user,
            on_failed_insert=self._service.on_failed_insert,
            separate_data=ClientBlocks(self._request_blocks),
            observer=observer,
            progress=progress,
        )

    def _request_blocks(self, listed: TableSchema, table: TableSchema, memory: Reservation) -> Iterator[Block]:
        self._takes_blocks = self._expects_data = True
        header = insert_header(listed)
        self._channel.send(server_packets.table_columns(table, self._revision), self._data(header))
        for _, block in self._received_blocks(memory):
            if sorted(column.name for column in block.columns) != sorted(listed.names):
                raise IncompatibleColumns(
                    f"Each block must have the columns of the INSERT: {', '.join(listed.names)}"
                )
            self._channel.send(self._insert_events())
            if block.rows:
                yield block

    def _received_blocks(self, memory: Reservation) -> Iterator[tuple[str, Block]]:
        """Yield named blocks up to the one without columns. Raises QueryWasCancelled, and for bad packets."""
        read = partial(
            read_data, self._channel.reader, self._revision, memory, is_compressed=self._query.is_compressed
        )
        while self._expects_data:
            match self._channel.next_packet():
                case ClientPacket.DATA:
                    name, block = read()
                    self._expects_data = bool(block.columns)
                    if block.columns:
                        yield name, block
                case ClientPacket.SCALAR if self._query.is_forwarded:  # `require_independent` refuses their use
                    read()
                case ClientPacket.PING:
                    self._channel.send(server_packets.PONG)
                case ClientPacket.CANCEL:
                    self._expects_data, self._is_cancelled_by_client = False, True
                    raise QueryWasCancelled("Query was cancelled by the client")
                case other:
                    raise unexpected_packet(other, "Data")

    def _send_rows(self, result: QueryResult, summary: Summary) -> bytes:
        if self._query.is_forwarded:
            forwarded.require_no_positions(result.tree())
            check = replace(result.context, check_select=lambda tree: forwarded.require_independent(to_sql(tree)))
            result = replace(result, context=check)
        blocks = size = 0
        with closing(result_blocks(result, self._check_result)) as items:
            for item in items:
                self.check_client()
                self.cancellation.check()
                if isinstance(item, Summary):
                    summary.read_rows += item.read_rows
                    summary.read_bytes += item.read_bytes
                    self._channel.send(self._progress(item))
                    continue
                kind, block = item
                self._channel.send(self._data(block, kind))
                if kind is ServerPacket.DATA and block.rows:
                    summary.result_rows += block.rows
                    blocks += 1
                    size += sum(len(column.data) for column in block.columns)
        return server_packets.profile_info(summary.result_rows, blocks, size) + self._data(Block())

    def _send_first_row(self, result: QueryResult) -> None:
        context = replace(result.context, settings={**result.context.settings, "max_block_size": "1"})
        with closing(result_blocks(replace(result, context=context), self._check_result)) as items:
            for kind, block in (item for item in items if not isinstance(item, Summary)):
                self._channel.send(self._data(block, kind))
                if block.rows:
                    return

    def _check_result(self, header: Block) -> None:
        if self._query.is_forwarded:
            forwarded.require_exact(header)

    def _data(self, block: Block, kind: ServerPacket = ServerPacket.DATA) -> bytes:
        return server_packets.data(block, self._revision, self._compression, kind)

    def _progress(self, added: Summary) -> bytes:
        previous, self._reported_ns = self._reported_ns, time.monotonic_ns()
        return server_packets.progress(added, self._reported_ns - previous, self._revision)
