"""The blocking client of a server's Flight endpoint, for the command line and for other servers."""

from __future__ import annotations

import json
import queue
import threading
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future, wait
from contextlib import contextmanager, suppress
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, TypeVar

import pyarrow as pa
import pyarrow.flight as flight

from clickhouse_sim import __version__
from clickhouse_sim.access.secret import secret_from
from replica.api.causes import CAUSES
from replica.api.errors import (
    BadArguments,
    ClickHouseError,
    LimitExceeded,
    LogicalError,
    NetworkError,
    SupportIsDisabled,
    TypeMismatch,
    error_from_json,
)
from replica.api.rows import Scan
from replica.dedup.chunk_number import chunk_number
from replica.storage.transfer.flight_auth import call_options
from replica.storage.transfer.flight_connection import connect
from replica.storage.transfer.flight_errors import no_response, received_as_clickhouse_errors

if TYPE_CHECKING:  # the commands are slow to import, and a client that only scans does not need them
    from replica.api.commands import BlockOutcome, Command, InsertOptions

T = TypeVar("T")

# Longer than a server itself waits for anything: OPTIMIZE gives up after ten minutes, and says what is missing.
_PATIENCE_SECONDS = 900.0
_PATIENCE_AT_CLOSE_SECONDS = 5.0
_LONGEST_WAIT_SECONDS = 0.25
MAX_BLOCK_BYTES = 2**31 - 2**24  # a Flight message is below 2 GiB, including padding and metadata


class EndpointClient:
    """A connection to the server at `address` (`host:port`), for one thread at a time.

    Every method raises the server's ClickHouseError with its own class. It raises NetworkError, which names the
    address, if the server is unreachable, dies during the call, or does not respond within `seconds`. A server of
    another version gets no request: that raises SupportIsDisabled. With the server's `name` in a local cluster,
    NetworkError also says how to start it again.
    """

    def __init__(self, address: str, seconds: float = _PATIENCE_SECONDS, *, name: str = "") -> None:
        self._address = address
        self._name = name
        self._seconds = seconds
        self._secret = secret_from()
        self._client = connect(address)
        self._is_version_checked = False

    def __enter__(self) -> EndpointClient:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._client.close()

    def execute(self, command: Command) -> list[dict[str, Any]]:
        """Run a command and return its rows."""
        from replica.api.commands import to_json

        return self._execute(to_json(command))

    def list_tables(self) -> list[dict[str, Any]]:
        """Return the rows of the command ListTables."""
        return self._execute(json.dumps({"kind": "ListTables"}))

    def engine_fault(self) -> str:
        """Return why the server's SQL engine cannot run queries, or "" if it can."""
        self._check_version()
        return self._action("engine")[0].decode()

    def start_engine(self) -> None:
        """Have the server start its SQL engine unless that runs. This does not wait until it has loaded."""
        self._action("start-engine")

    def _execute(self, command_json: str) -> list[dict[str, Any]]:
        self._check_version()
        return list(map(json.loads, self._action(" ".join(["command", *CAUSES.get()]), command_json.encode())))

    def _action(self, name: str, body: bytes = b"") -> list[bytes]:
        results = self._call(lambda: list(self._client.do_action(flight.Action(name, body), self._bounded())))
        return [result.body.to_pybytes() for result in results]

    def _check_version(self) -> None:
        if self._is_version_checked:
            return
        try:
            version = self._action("version")[0].decode()
        except BadArguments:  # it lacks the action
            version = "0.7.0 or earlier"
        if version != __version__:
            raise SupportIsDisabled(
                f"The server at {self._address} was started by another version of chsim ({version}): "
                "restart the cluster with `chsim down` and `chsim up`, which keeps its data"
            )
        self._is_version_checked = True

    def scan(self, request: Scan) -> pa.Table:
        ticket = _request_bytes(asdict(request))
        self._check_version()
        return self._call(lambda: self._client.do_get(flight.Ticket(ticket), self._bounded()).read_all())

    @contextmanager
    def insert(
        self, database: str, table: str, schema: pa.Schema, options: InsertOptions | None = None, first_block: int = 0
    ) -> Iterator[Insert]:
        """Open an INSERT statement, which lasts for the `with` block and takes any number of blocks."""
        from replica.api.commands import InsertOptions, to_json

        request = {"database": database, "table": table, "options": json.loads(to_json(options or InsertOptions()))}
        descriptor = flight.FlightDescriptor.for_command(_request_bytes({**request, "first_block": first_block}))
        self._check_version()
        insert = Insert(self._client, self._address, self._seconds, descriptor, schema, self._secret, self._name)
        try:
            yield insert
        finally:
            insert.close()

    @contextmanager
    def exchange(self, request: Mapping[str, Any]) -> Iterator[Exchange]:
        """Open a call with messages in both directions, and cancel it after the `with` block."""
        descriptor = flight.FlightDescriptor.for_command(json.dumps(request).encode())
        self._check_version()
        writer, reader = self._call(lambda: self._client.do_exchange(descriptor, call_options(self._secret)))
        try:
            yield Exchange(writer, reader, self._call)
        finally:
            reader.cancel()
            with suppress(pa.ArrowException, OSError):  # it repeats the call's error; unclosed, it logs it
                writer.close()

    def _call(self, call: Callable[[], T]) -> T:
        with received_as_clickhouse_errors(self._address, self._name):
            return _interruptibly(call)

    def _bounded(self) -> flight.FlightCallOptions:
        return call_options(self._secret, self._seconds)


class Exchange:
    """The client's end of a Flight exchange. Methods raise as those of `EndpointClient`, but never time out."""

    def __init__(
        self,
        writer: flight.FlightStreamWriter,
        reader: flight.FlightStreamReader,
        call: Callable[[Callable[[], Any]], Any],
    ) -> None:
        self._writer = writer
        self._reader = reader
        self._call = call
        self._has_schema = False

    def __iter__(self) -> Iterator[bytes]:
        """Yield the server's messages until it ends the call."""
        while (chunk := self._call(lambda: next(self._reader, None))) is not None:
            yield chunk.app_metadata.to_pybytes()

    def send(self, message: bytes) -> None:
        self._write(self._writer.write_metadata, message)

    def send_block(self, block: pa.Table) -> None:
        """Raises LimitExceeded without sending anything. All blocks must have one schema."""
        batch = _as_one_batch(block)
        if not self._has_schema:
            self._write(self._writer.begin, batch.schema)
            self._has_schema = True
        self._write(self._writer.write_batch, batch)

    def _write(self, write: Callable[[T], None], value: T) -> None:
        with suppress(ClickHouseError):  # a write fails once the call has ended, and the next read has the reason
            self._call(lambda: write(value))


class Insert:
    """An INSERT in progress. After an error, no more blocks can be sent; earlier outcomes remain valid.

    Flight has no timeout for a single message of a call, so the call runs in its own thread and `send` waits for it
    with a timeout.
    """

    def __init__(
        self,
        client: flight.FlightClient,
        address: str,
        seconds: float,
        descriptor: flight.FlightDescriptor,
        schema: pa.Schema,
        secret: str | None = None,
        name: str = "",
    ) -> None:
        self._name = name
        self._options = call_options(secret)
        self._address = address
        self._seconds = seconds
        self._schema = schema
        self._over = False
        self._blocks: queue.SimpleQueue[pa.RecordBatch | None] = queue.SimpleQueue()
        self._answers: queue.SimpleQueue[BlockOutcome | ClickHouseError] = queue.SimpleQueue()
        self._carrier = threading.Thread(target=self._carry, args=(client, descriptor), daemon=True, name="insert")
        self._carrier.start()

    def send(self, block: pa.RecordBatch | pa.Table) -> BlockOutcome:
        """Insert the rows as one block and return its outcome.

        Raises the server's error, or TypeMismatch without sending anything if the block's schema is not the
        statement's. After NetworkError, the block may or may not be stored. If the insert is deduplicated, it is safe
        to send the block again at the same position in a statement.
        """
        if self._over:
            raise LogicalError("this insert has ended; begin another one for more blocks")
        if not block.schema.equals(self._schema):
            raise TypeMismatch(f"a block of ({block.schema}) cannot be sent in an insert of ({self._schema})")
        self._blocks.put(_as_one_batch(block))
        self._over = True  # until the response: a caller that stops waiting abandons the insert
        answer = self._answer()
        if isinstance(answer, ClickHouseError):
            raise answer
        self._over = False
        return answer

    def _answer(self) -> BlockOutcome | ClickHouseError:
        """What came back. The wait is cut up, as a Ctrl-C just before a long one begins would be seen at its end."""
        left = self._seconds
        while left > 0:
            try:
                return self._answers.get(timeout=min(left, _LONGEST_WAIT_SECONDS))
            except queue.Empty:
                left -= _LONGEST_WAIT_SECONDS
        return no_response(self._address, self._name)

    def close(self) -> None:
        """End the statement. This does not change the outcomes that were already returned."""
        self._blocks.put(None)
        if not self._over:
            self._over = True
            self._carrier.join(_PATIENCE_AT_CLOSE_SECONDS)

    def _carry(self, client: flight.FlightClient, descriptor: flight.FlightDescriptor) -> None:
        try:
            with received_as_clickhouse_errors(self._address, self._name):
                writer, outcomes = client.do_put(descriptor, self._schema, self._options)
                with writer:  # leaving it raises what the server gave as its reason to end the call, if it did
                    while (block := self._blocks.get()) is not None:
                        number = chunk_number(block)
                        writer.write_with_metadata(block, b"" if number is None else b"%d" % number)
                        self._answers.put(self._outcome(outcomes))
        except ClickHouseError as error:
            self._answers.put(error)

    def _outcome(self, outcomes: flight.FlightMetadataReader) -> BlockOutcome:
        from replica.api.commands import BlockOutcome, from_json

        message = outcomes.read()
        if message is None:
            raise NetworkError(f"The server at {self._address} ended the insert without a response")
        text = message.to_pybytes()
        with suppress(ValueError):
            record = json.loads(text)
            if isinstance(record, dict) and "error" in record:
                raise error_from_json(json.dumps(record["error"]))
        outcome = from_json(text)
        if not isinstance(outcome, BlockOutcome):
            raise NetworkError(
                f"The server at {self._address} returned an unexpected {type(outcome).__name__} for a block"
            )
        return outcome


def _request_bytes(request: dict[str, Any]) -> bytes:
    if traces := CAUSES.get():
        request = {**request, "traces": " ".join(traces)}
    return json.dumps(request).encode()


def _interruptibly(call: Callable[[], T]) -> T:
    """The result of a blocking call, waited for in slices: Flight itself does not hear a Ctrl-C."""
    outcome: Future[T] = Future()

    def carry() -> None:
        try:
            outcome.set_result(call())
        except BaseException as problem:
            outcome.set_exception(problem)

    threading.Thread(target=carry, daemon=True, name="call").start()
    while not outcome.done():
        wait([outcome], _LONGEST_WAIT_SECONDS)
    return outcome.result()


def _as_one_batch(block: pa.RecordBatch | pa.Table) -> pa.RecordBatch:
    """Raises LimitExceeded if the block does not fit into a message."""
    if block.nbytes > MAX_BLOCK_BYTES:
        raise LimitExceeded(
            f"The block was not sent: it has {block.nbytes:,} bytes, and the limit is {MAX_BLOCK_BYTES:,}. "
            "Insert smaller blocks, for example with --block-rows"
        )
    if isinstance(block, pa.RecordBatch):
        return block
    batches = block.combine_chunks().to_batches()
    return batches[0] if batches else pa.RecordBatch.from_pylist([], block.schema)
