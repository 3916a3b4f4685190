"""The sending side of a fetch. A ticket is `{"replica_path", "part_name", "seconds", "packed", "has_waited"}`."""

from __future__ import annotations

import pyarrow as pa
import pyarrow.flight as flight

from replica.api.errors import BadArguments
from replica.storage.runtime.environment import PartRequest, PartSource
from replica.storage.transfer.flight_errors import sent_as_flight_errors
from replica.storage.transfer.flight_host import HostedFlightServer, request_record, text_of
from replica.storage.transfer.part_stream import cut, packed, schema_of

_LONGEST_PATH = 4096
_LONGEST_PART_NAME = 1024
_LONGEST_WAIT_SECONDS = 3600.0
_GRACE_SECONDS = 1.0  # the deadline is the receiver's to declare; this side only stops waiting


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
