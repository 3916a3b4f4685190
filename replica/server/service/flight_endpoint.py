"""A server's Arrow Flight endpoint for clients.

| call | request | answer |
|---|---|---|
| `do_action("version")` | nothing | the version of chsim; a client asks before its first call |
| `do_action("engine")` | nothing | why the SQL engine cannot run queries; empty if it can |
| `do_action("start-engine")` | nothing | nothing; the SQL engine begins to load |
| `do_action("command", …)` | a command as `commands.to_json` writes it | one result a row, each a JSON object |
| `do_get(ticket)` | the fields of a `Scan`, as a JSON object | the table's rows |
| `do_put(descriptor)` | `{"database", "table", "options"}`, then record batches | after each batch its outcome |

A record batch of `do_put` is one inserted block; its source number is its place in the call, from 0 or from the
descriptor's `first_block`. Its outcome comes back as one metadata message, the JSON of a `BlockOutcome`, or
`{"error": <JSON of a ClickHouseError>}`, with which the call ends. Other errors are sent by `flight_errors`.

A traced call names its traces, separated by spaces: after the word `command`, or under the key `traces`.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Any, Protocol, TypeVar

import pyarrow as pa
import pyarrow.flight as flight

from replica import __version__
from replica.api.causes import caused_by
from replica.api.commands import BlockOutcome, Command, InsertOptions, from_json, to_json
from replica.api.errors import Aborted, BadArguments, ClickHouseError
from replica.api.rows import InsertBlock, Scan
from replica.dedup.chunk_number import with_chunk_number
from replica.definition.sql_engine.engine import ENGINE
from replica.schema.sizes import decoded_bytes
from replica.storage.runtime.insert_memory import INSERT_MEMORY
from replica.storage.transfer.flight_errors import sent_as_flight_errors
from replica.storage.transfer.flight_host import HostedFlightServer, request_record, text_of

_LONGEST_NAME = 1024
_MOST_COLUMNS = 100_000
_MOST_PATHS = 1000
_ROWS_PER_BATCH = 65_536

# The time limit of one request. The client may have a shorter one.
_ANSWER_SECONDS = 3600.0
_START_SECONDS = 5.0

T = TypeVar("T")


class Server(Protocol):
    """What a server does for its clients. Every method raises ClickHouseErrors."""

    async def execute(self, command: Command) -> list[dict[str, Any]]:
        """The rows that the command answers, their values fit for JSON."""
        ...

    async def insert(self, request: InsertBlock) -> BlockOutcome: ...

    async def scan(self, request: Scan) -> pa.Table: ...


class Endpoint(HostedFlightServer):
    """Listens on `host:port` from its construction until `stop`. A request waits until `attach` has been called.

    The server is constructed later, since it must know the port. Choosing a port before listening on it would let
    another process take it in between.
    """

    def __init__(self, host: str = "127.0.0.1", port: int = 0, secret: str | None = None) -> None:
        self._attached: Future[Server] = Future()
        super().__init__(host, port, secret)

    def attach(self, server: Server) -> None:
        self._attached.set_result(server)

    @staticmethod
    def when_started(value: Future[T]) -> T:
        """Wait for a part of a server that is starting. Raises Aborted."""
        try:
            return value.result(_START_SECONDS)
        except TimeoutError:
            raise Aborted("the server is starting; retry later or use another replica") from None

    @property
    def _server(self) -> Server:
        return self.when_started(self._attached)

    def do_action(self, context: flight.ServerCallContext, action: flight.Action) -> Iterator[bytes]:
        with sent_as_flight_errors():
            kind, *traces = action.type.split(" ")
            if kind == "version":
                return iter([__version__.encode()])
            if kind == "engine":
                return iter([ENGINE.fault().encode(errors="replace")])
            if kind == "start-engine":
                ENGINE.start()
                return iter(())
            if kind != "command":
                raise BadArguments(f"unknown action {action.type!r}: use 'command' or 'version'")
            command = from_json(action.body.to_pybytes())
            if not isinstance(command, Command):
                raise BadArguments(f"a {type(command).__name__} is not a command")
            with caused_by(traces):
                rows = self.answer(self._server.execute(command), _ANSWER_SECONDS)
            return iter([json.dumps(row).encode() for row in rows])

    def do_get(self, context: flight.ServerCallContext, ticket: flight.Ticket) -> flight.FlightDataStream:
        with sent_as_flight_errors():
            record = request_record(ticket.ticket)
            scanning = self._server.scan(_scan_of(record))
            with caused_by(_traces_of(record)):
                rows = self.answer(scanning, _ANSWER_SECONDS)
            batches = rows.to_batches(max_chunksize=_ROWS_PER_BATCH if rows.num_columns else None)
            return flight.RecordBatchStream(pa.RecordBatchReader.from_batches(rows.schema, batches))

    def do_put(
        self,
        context: flight.ServerCallContext,
        descriptor: flight.FlightDescriptor,
        reader: flight.MetadataRecordBatchReader,
        writer: flight.FlightMetadataWriter,
    ) -> None:
        with sent_as_flight_errors():
            record = request_record(descriptor.command or b"")
            database, table = _table_of(record)
            options, first = _options_of(record), record.get("first_block", 0)
            if type(first) is not int or first < 0:
                raise BadArguments("first_block of an insert must be a source number")
        for source_number, chunk in enumerate(reader, first):
            block = pa.Table.from_batches([chunk.data], reader.schema)
            if chunk.app_metadata:
                block = with_chunk_number(block, chunk.app_metadata.to_pybytes())
            try:
                with INSERT_MEMORY.reservation() as memory, caused_by(_traces_of(record)):
                    memory.hold_block(decoded_bytes(block))
                    inserting = self._server.insert(InsertBlock(database, table, options, source_number, block))
                    outcome = self.answer(inserting, _ANSWER_SECONDS)
            except ClickHouseError as error:
                writer.write(json.dumps({"error": json.loads(error.to_json())}).encode())
                return
            writer.write(to_json(outcome).encode())


def _table_of(record: dict[str, Any]) -> tuple[str, str]:
    return text_of(record, "database", _LONGEST_NAME), text_of(record, "table", _LONGEST_NAME)


def _traces_of(record: dict[str, Any]) -> list[str]:
    return str(record.get("traces", "")).split()


def _scan_of(record: dict[str, Any]) -> Scan:
    columns, paths = record.get("columns"), record.get("paths", [])
    sequential, enough_rows = record.get("sequential_consistency", False), record.get("enough_rows")
    if columns is not None and not _is_list(columns, _MOST_COLUMNS, lambda name: isinstance(name, str)):
        raise BadArguments("the columns of a scan must be a list of names, or null for all of them")
    if not _is_list(paths, _MOST_PATHS, _is_path):
        raise BadArguments("the paths of a scan must be a list of znode paths")
    if not isinstance(sequential, bool):
        raise BadArguments("sequential_consistency of a scan must be true or false")
    if enough_rows is not None and (not isinstance(enough_rows, int) or enough_rows < 0):
        raise BadArguments("enough_rows of a scan must be a number of rows")
    return Scan(*_table_of(record), columns, paths, sequential, enough_rows)


def _is_list(value: Any, longest: int, is_item: Callable[[Any], bool]) -> bool:
    return isinstance(value, list) and len(value) <= longest and all(map(is_item, value))


def _is_path(value: Any) -> bool:
    return isinstance(value, str) and len(value) <= _LONGEST_NAME and value.isprintable()


def _options_of(record: dict[str, Any]) -> InsertOptions:
    options = from_json(json.dumps(record.get("options")))
    if not isinstance(options, InsertOptions):
        raise BadArguments("the options of an insert must be InsertOptions")
    return options
