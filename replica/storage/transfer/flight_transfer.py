"""Send and fetch parts over Arrow Flight. This is the `PartTransfer` port of a real process.

A fetch is one `do_get`, whose ticket is `{"replica_path", "part_name", "seconds", "packed", "has_waited"}`.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from threading import Event

import pyarrow as pa
import pyarrow.flight as flight

from replica.api.errors import BadArguments, NetworkError
from replica.storage.runtime.environment import PartFiles, PartRequest, PartSource
from replica.storage.runtime.thread_pool import ThreadPool
from replica.storage.transfer.flight_auth import call_options
from replica.storage.transfer.flight_connection import connect
from replica.storage.transfer.flight_errors import received_as_clickhouse_errors, sent_as_flight_errors
from replica.storage.transfer.flight_host import HostedFlightServer, request_record, text_of
from replica.storage.transfer.part_stream import cut, join, packed, schema_of, send_seconds

_LONGEST_PATH = 4096
_LONGEST_PART_NAME = 1024
_LONGEST_WAIT_SECONDS = 3600.0
_GRACE_SECONDS = 1.0  # the deadline is the receiver's to declare; this side only stops waiting


class FlightTransfer:
    """Listens on `host:port` (0: a free port) and is known to others as `advertised_host`, by default the same.

    A fetch runs in a bounded thread pool; when it is cancelled or too late, what still arrives is dropped. It uses
    the HTTP `proxy`, if one is named.
    """

    def __init__(
        self,
        host: str = "127.0.0.1",
        port: int = 0,
        advertised_host: str | None = None,
        fetches_at_once: int = 32,
        proxy: str = "",
        secret: str | None = None,
    ) -> None:
        self._host = host
        self._port = port
        self._advertised_host = advertised_host or host
        self._clients = PartClients(proxy, secret)
        self._secret = secret
        self._server: PartServer | None = None
        self._threads = ThreadPool(fetches_at_once, "fetch")

    async def serve(self, source: PartSource) -> str:
        """Raises OSError when the address cannot be listened on."""
        self._server = PartServer(self._host, self._port, source, self._secret)
        return f"{self._advertised_host}:{self._server.port}"

    async def fetch(self, address: str, request: PartRequest, deadline_seconds: float) -> PartFiles:
        abandoned = Event()
        # The call's own deadline only frees the thread, and comes later: this one says what was missed.
        fetch = partial(self._clients.fetch, address, request, deadline_seconds + 1, abandoned)
        try:
            async with asyncio.timeout(deadline_seconds):
                return await self._threads.run(fetch)
        except TimeoutError:
            raise NetworkError(
                f"{address} did not deliver part {request.part_name} within {deadline_seconds:g} s"
            ) from None
        finally:
            abandoned.set()

    async def stop(self) -> None:
        self._threads.close(wait=False)
        self._clients.hang_up()
        if self._server is not None:
            await self._server.stop()


class PartServer(HostedFlightServer):
    """Gives away the parts of one source. The source knows which paths and parts there are; here only the form
    of a request is checked."""

    def __init__(self, host: str, port: int, source: PartSource, secret: str | None = None) -> None:
        self._source = source
        super().__init__(host, port, secret)

    def do_get(self, context: flight.ServerCallContext, ticket: flight.Ticket) -> flight.FlightDataStream:
        with sent_as_flight_errors():
            record = request_record(ticket.ticket)
            request = PartRequest(
                text_of(record, "replica_path", _LONGEST_PATH),
                text_of(record, "part_name", _LONGEST_PART_NAME),
                has_waited=bool(record.get("has_waited")),
            )
            seconds = record.get("seconds")
            if not isinstance(seconds, int | float) or not 0 < seconds <= _LONGEST_WAIT_SECONDS:
                raise BadArguments(f"a request must include a timeout of at most {_LONGEST_WAIT_SECONDS:g} seconds")
            part = self.answer(self._source.send_part(request), seconds + _GRACE_SECONDS)
            if record.get("packed") and (message := packed(part)) is not None:
                return flight.RecordBatchStream(message)
            return flight.RecordBatchStream(pa.RecordBatchReader.from_batches(schema_of(part), cut(part)))


class PartClients:
    """Fetches parts, from any thread; by way of a proxy if there is one, as `connect`.

    A connection costs more than a small part, so one is kept for each address, until a call over it fails.
    """

    def __init__(self, proxy: str, secret: str | None = None) -> None:
        self._secret = secret
        self._proxy = proxy
        self._kept: dict[str, flight.FlightClient] = {}

    def fetch(self, address: str, request: PartRequest, seconds: float, abandoned: Event) -> PartFiles:
        """The part, whole, or the errors of `PartTransfer.fetch`. Ends early once `abandoned` is set."""
        ticket = {
            "replica_path": request.replica_path,
            "part_name": request.part_name,
            "seconds": seconds,
            "packed": True,
            "has_waited": request.has_waited,
        }
        client = self._kept.get(address) or self._kept.setdefault(address, connect(address, self._proxy))
        try:
            with received_as_clickhouse_errors(address):
                reader = client.do_get(
                    flight.Ticket(json.dumps(ticket).encode()), call_options(self._secret, seconds)
                )
                with _cancelled_unless_finished(reader):
                    return PartFiles(join(_batches(reader, abandoned)).files, send_seconds(reader.schema))
        except NetworkError:
            self._kept.pop(address, None)
            raise

    def hang_up(self) -> None:
        """Let every connection go; one in use ends with its call."""
        self._kept.clear()


def _batches(reader: flight.FlightStreamReader, abandoned: Event) -> Iterator[pa.RecordBatch]:
    for chunk in reader:
        if abandoned.is_set():
            raise NetworkError("the fetch was cancelled")
        yield chunk.data


@contextmanager
def _cancelled_unless_finished(reader: flight.FlightStreamReader) -> Iterator[None]:
    try:
        yield
    except BaseException:
        reader.cancel()
        raise
