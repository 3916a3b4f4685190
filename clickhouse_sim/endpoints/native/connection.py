"""Serve one client of the native protocol, from its Hello to its disconnect. Everything here blocks."""

from __future__ import annotations

import io
from collections.abc import Callable, Sequence
from contextlib import suppress

from clickhouse_sim.endpoints.native import server_packets
from clickhouse_sim.endpoints.native.channel import STALL_SECONDS, Channel
from clickhouse_sim.endpoints.native.client_packets import read_hello, read_query
from clickhouse_sim.endpoints.native.protocol import ClientPacket, ServerPacket, unexpected_packet
from clickhouse_sim.endpoints.native.query import NativeQuery
from clickhouse_sim.endpoints.service import Service
from clickhouse_sim.formats.native.binary import Reader, strings, varints
from clickhouse_sim.formats.native.revisions import OLDEST_REVISION, REVISION, Since
from clickhouse_sim.sql.execute.dispatch import Dispatcher
from clickhouse_sim.sql.query.sources.system_views import is_built_in
from clickhouse_sim.sql.servers import Replica
from clickhouse_sim.sql.session.session import ContextChange, Session
from clickhouse_sim.sql.text.references import TableName
from replica.api.commands import DescribeTable
from replica.api.errors import ClickHouseError, LimitExceeded, NotImplementedInModel, UnknownDatabase, UnknownTable
from replica.api.fault_points import ConnectionDropped
from replica.api.rows import Scan

_HELLO_BYTES = 2**16
_HELLO_SECONDS = 30.0
_IDLE_SECONDS = 3600.0  # idle_connection_timeout
_HTTP_INITIALS = (b"G", b"P", b"H")  # GET, POST and HEAD
_WRONG_PORT = (
    b"HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain\r\n\r\n"
    b"This port serves ClickHouse's native protocol. For HTTP, use the URL that `chsim status` shows.\r\n"
)

Balance = Callable[[object], Service]

_MAX_TABLES = 10_000
_COLUMNS = ["database", "table", "absolute_delay", "is_readonly"]


class NativeConnection:
    """`route` returns the server for each query, or raises ConnectionDropped. `query` is the one that is running.

    With `balance`, that chooses the server of a query instead, given this connection.
    """

    def __init__(self, channel: Channel, route: Callable[[], Service], balance: Balance | None = None) -> None:
        self.channel = channel
        self._route = route
        self._balance = balance
        self.query: NativeQuery | None = None

    def serve(self) -> None:
        """Return when the connection must be closed."""
        try:
            if not self.channel.has_input(_HELLO_SECONDS):
                return
            if self.channel.peek() in _HTTP_INITIALS:
                self.channel.send_last(_WRONG_PORT)
                return
            session, revision = self._handshake()
            while self.channel.has_input(_IDLE_SECONDS):
                self._serve_packet(session, revision)
        except ConnectionDropped:
            return
        except ClickHouseError as error:
            self.channel.send_last(server_packets.exception(error))

    def _handshake(self) -> tuple[Session, int]:
        channel = self.channel
        channel.timeout = _HELLO_SECONDS
        if (kind := channel.next_packet(_HELLO_BYTES)) != ClientPacket.HELLO:
            raise unexpected_packet(kind, "Hello, without TLS")
        hello, service = read_hello(channel.reader), self._route()
        service.credentials.require(hello.credentials)
        if hello.revision < OLDEST_REVISION:
            raise NotImplementedInModel(
                f"Protocol revision {hello.revision} is older than {OLDEST_REVISION}: upgrade the client, or use HTTP"
            )
        session = Session(service.profile.for_login(hello.credentials.user))
        Dispatcher(service.servers, session, io.BytesIO()).require_database(hello.database)
        session.context = ContextChange(hello.database).applied_to(session.context)
        channel.timeout, channel.is_authenticated = STALL_SECONDS, True
        channel.send(server_packets.hello(service.servers.local().name, hello.revision))
        if hello.revision >= Since.ADDENDUM and channel.has_input(_IDLE_SECONDS):  # it may come with the first query
            channel.reader.string()  # the quota key
        return session, min(hello.revision, REVISION)

    def _serve_packet(self, session: Session, revision: int) -> None:
        match self.channel.next_packet():
            case ClientPacket.QUERY:
                packet = read_query(self.channel.reader, revision)
                service = self._balance(self) if self._balance else self._route()
                self.query = NativeQuery(service, session, self.channel, revision, packet)
                try:
                    self.query.run()
                finally:
                    self.query = None
            case ClientPacket.PING:
                self._route()
                self.channel.send(server_packets.PONG)
            case ClientPacket.TABLES_STATUS_REQUEST:
                names, servers = _read_status_request(self.channel.reader), self._route().servers
                with servers.connect(servers.local()) as replica:
                    self.channel.send(_status_response(replica, names, session.context.database, revision))
            case ClientPacket.CANCEL:
                pass  # its query has ended
            case other:
                raise unexpected_packet(other, "Query, TablesStatusRequest or Ping")


# --- TablesStatusRequest -------------------------------------------------------------------------------------


def _read_status_request(reader: Reader) -> list[TableName]:
    if (count := reader.varint()) > _MAX_TABLES:
        raise LimitExceeded(f"Cannot report the status of {count:,} tables: ask for at most {_MAX_TABLES:,}")
    return list(dict.fromkeys(TableName(reader.string(), reader.string()) for _ in range(count)))


def _status_response(replica: Replica, names: Sequence[TableName], database: str, revision: int) -> bytes:
    """Report which of the tables exist here and their delays, so that another server can choose a replica.

    A missing table is left out, and `database` applies to a name without one. ClickHouse: TablesStatus.cpp.
    """
    rows = replica.scan(Scan("system", "replicas", _COLUMNS)).to_pylist()
    replicated = {TableName(row["database"], row["table"]): row for row in rows}
    entries = []
    for name in names:
        full_name, entry = TableName(name.database or database, name.table), strings(name.database, name.table)
        if row := replicated.get(full_name):
            read_only = (row["is_readonly"],) if revision >= Since.READ_ONLY_STATUS else ()
            entries.append(entry + varints(True, row["absolute_delay"], *read_only))
            continue
        with suppress(UnknownTable, UnknownDatabase):
            if not is_built_in(full_name):
                replica.execute(DescribeTable(full_name.database, full_name.table))
            entries.append(entry + varints(False))
    return varints(ServerPacket.TABLES_STATUS_RESPONSE, len(entries)) + b"".join(entries)
