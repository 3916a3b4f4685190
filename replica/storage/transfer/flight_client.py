"""The receiving side of part transfer, in plain blocking calls."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Event

import pyarrow as pa
import pyarrow.flight as flight

from replica.api.errors import NetworkError
from replica.storage.runtime.environment import PartFiles, PartRequest
from replica.storage.transfer.flight_auth import call_options
from replica.storage.transfer.flight_connection import connect
from replica.storage.transfer.flight_errors import received_as_clickhouse_errors
from replica.storage.transfer.part_stream import join, send_seconds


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
