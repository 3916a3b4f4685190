"""A server's Flight endpoint, which also executes the queries of `chsim sql`. `client/query.py` has the protocol."""

from __future__ import annotations

import io
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace

import pyarrow.flight as flight

from clickhouse_sim.client.query import Reply
from clickhouse_sim.sql.execute.client_output import replies
from clickhouse_sim.sql.execute.dispatch import Dispatcher
from clickhouse_sim.sql.execute.progress import reported
from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.servers import Servers
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.context import Profile
from clickhouse_sim.sql.session.session import Session
from clickhouse_sim.sql.statements.create.functions import stored_functions
from clickhouse_sim.sql.statements.parse import parse_script
from clickhouse_sim.sql.statements.show.show import Question
from replica.api.errors import ClickHouseError
from replica.server.service.flight_endpoint import Endpoint
from replica.storage.transfer.flight_errors import sent_as_flight_errors
from replica.storage.transfer.flight_host import request_record

_MESSAGE_BYTES = 2**26
_DISCONNECT_CHECK_SECONDS = 0.2


class QueryEndpoint(Endpoint):
    """Accepts queries once `accept_queries` has been called."""

    _queries: tuple[Servers, Profile] | None = None

    def accept_queries(self, servers: Servers, profile: Profile) -> None:
        """`profile` must be the one that `chsim sql` would use itself."""
        self._queries = servers, profile

    def do_exchange(
        self,
        context: flight.ServerCallContext,
        descriptor: flight.FlightDescriptor,
        reader: flight.MetadataRecordBatchReader,
        writer: flight.MetadataRecordBatchWriter,
    ) -> None:
        """Execute a single statement that only reads. Leave any other text, and errors in it, to the client."""
        if self._queries is None:
            return
        servers, profile = self._queries
        session = Session(profile)
        warnings: list[str] = []
        session.context = replace(session.context, warn=warnings.append)
        with sent_as_flight_errors():
            request = request_record(descriptor.command or b"")
            sql, output_format = str(request.get("sql", "")), str(request.get("format", ""))
            parsed, *others = parse_script(sql, replace(session.context, functions=lambda: stored_functions(servers)))
        if others or not all(isinstance(step, Question) for step in parsed.steps):
            return

        def send(reply: Reply, content: bytes) -> None:
            while warnings:
                writer.write_metadata(Reply.WARNING.value + warnings.pop(0).encode(errors="surrogateescape"))
            for start in range(0, len(content), _MESSAGE_BYTES):
                writer.write_metadata(reply.value + content[start : start + _MESSAGE_BYTES])

        writer.write_metadata(Reply.ACCEPTED.value)
        try:
            with reported(parsed, servers) as (statement, progress):
                results = Dispatcher(servers, session, io.BytesIO(), progress.cancellation).execute(statement)
                with _cancelled_on_disconnect(context, progress.cancellation), closing(results):
                    for result in results:
                        assert isinstance(result, QueryResult)
                        with closing(replies(result, statement.format, output_format, progress.summary)) as pieces:
                            for reply, content in pieces:
                                send(reply, content)
        except ClickHouseError as error:
            send(Reply.ERROR, error.to_json().encode())


@contextmanager
def _cancelled_on_disconnect(context: flight.ServerCallContext, cancellation: Cancellation) -> Iterator[None]:
    has_ended = threading.Event()

    def watch() -> None:
        while not has_ended.wait(_DISCONNECT_CHECK_SECONDS):
            if context.is_cancelled():
                cancellation.cancel()

    watcher = threading.Thread(target=watch, daemon=True, name="query client")
    watcher.start()
    try:
        yield
    finally:
        has_ended.set()
        watcher.join()  # the context is freed when the handler returns
