"""A server's Flight endpoint, which also runs the scripts of the command line."""

from __future__ import annotations

from concurrent.futures import Future
from dataclasses import replace

import pyarrow.flight as flight

from clickhouse_sim.client.script import Reply, ScriptRequest
from clickhouse_sim.endpoints.flight.connection import Connection
from clickhouse_sim.endpoints.flight.statement import ScriptStatement
from clickhouse_sim.endpoints.service import Service
from clickhouse_sim.formats.chunked_file import as_file
from clickhouse_sim.sql.execute.request import script_statements
from clickhouse_sim.sql.session.context import cli_profile, file_profile
from clickhouse_sim.sql.session.session import Session
from clickhouse_sim.sql.statements.insert.insert import FileBlocks
from replica.api.errors import ClickHouseError, SessionNotFound
from replica.protocol.configured import Configured
from replica.server.service.flight_endpoint import Endpoint
from replica.storage.transfer.flight_host import request_record


class ScriptEndpoint(Endpoint):
    """A script waits until `accept_scripts` has been called."""

    def __init__(
        self, configured: Configured, host: str = "127.0.0.1", port: int = 0, secret: str | None = None
    ) -> None:
        self._profile = cli_profile(configured)
        self._service: Future[Service] = Future()
        self._held_sessions: dict[str, Session] = {}
        super().__init__(host, port, secret)

    def accept_scripts(self, service: Service) -> None:
        self._service.set_result(service)

    def do_exchange(
        self,
        context: flight.ServerCallContext,
        descriptor: flight.FlightDescriptor,
        reader: flight.MetadataRecordBatchReader,
        writer: flight.MetadataRecordBatchWriter,
    ) -> None:
        connection = Connection(context, reader, writer)
        try:
            request = ScriptRequest(**request_record(descriptor.command or b""))
            if request.holds_session:
                self._hold_session(request.session, connection)
            else:
                self._run_script(request, connection)
        except ClickHouseError as error:
            connection.fail(error)

    def _hold_session(self, session_id: str, connection: Connection) -> None:
        self._held_sessions[session_id] = Session(self._profile)
        try:
            connection.send(Reply.SESSION)
            connection.receive()  # the client sends nothing, so this ends when it leaves
        finally:
            del self._held_sessions[session_id]

    def _run_script(self, request: ScriptRequest, connection: Connection) -> None:
        """Run the statements in order, until one fails."""
        text = connection.receive().decode(errors="surrogateescape")
        service, session = self.when_started(self._service), self._session_of(request)
        session.context = replace(session.context, warn=lambda note: connection.send_text(Reply.NOTE, note))
        data = FileBlocks(connection.input_blocks()) if request.sends_blocks else as_file(connection.input_chunks())
        statements = script_statements(text, session, service.servers)
        for number, statement in enumerate(statements, start=1):
            connection.send_record(
                Reply.STATEMENT, number=number, count=len(statements), beginning=statement.beginning
            )
            ScriptStatement(service, connection, request).run(statement, session, data)

    def _session_of(self, request: ScriptRequest) -> Session:
        if not request.session:
            return Session(file_profile(self._profile) if request.sends_blocks else self._profile)
        if session := self._held_sessions.get(request.session):
            return session
        raise SessionNotFound("The session was lost when its replica stopped: start `chsim sql` again")
