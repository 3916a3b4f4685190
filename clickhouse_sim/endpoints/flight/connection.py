"""The replica's end of an exchange with the command line. Everything here blocks."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import pyarrow as pa
import pyarrow.flight as flight

from clickhouse_sim.client.script import Input, Reply
from clickhouse_sim.sql.session.cancellation import Cancellation
from replica.api.errors import ClickHouseError, QueryWasCancelled, error_from_json

_MESSAGE_BYTES = 2**26
_DISCONNECT_CHECK_SECONDS = 0.2


class Connection:
    """Methods that wait for the client raise QueryWasCancelled once it has left."""

    def __init__(
        self,
        call: flight.ServerCallContext,
        reader: flight.MetadataRecordBatchReader,
        writer: flight.MetadataRecordBatchWriter,
    ) -> None:
        self._call = call
        self._reader = reader
        self._writer = writer
        self._writing = threading.Lock()  # a fault writes its error from the event loop
        self._has_failed = False

    def has_left(self) -> bool:
        return bool(self._call.is_cancelled())

    def send(self, reply: Reply, content: bytes = b"") -> None:
        """Send a message, unless the client has left. A large result goes in several."""
        pieces = [content]
        if reply in (Reply.DATA, Reply.TEXT):
            pieces = [content[start : start + _MESSAGE_BYTES] for start in range(0, len(content), _MESSAGE_BYTES)]
        with self._writing, suppress(pa.ArrowException, OSError):
            for piece in pieces:
                self._writer.write_metadata(reply.value + piece)

    def send_text(self, reply: Reply, text: str) -> None:
        self.send(reply, text.encode(errors="surrogateescape"))

    def send_record(self, reply: Reply, **record: Any) -> None:
        self.send(reply, json.dumps(record).encode())

    def fail(self, error: ClickHouseError) -> None:
        """Send the error that ends the script, unless the client has one already. Any thread may call this."""
        if not self._has_failed:
            self._has_failed = True
            self.send_text(Reply.ERROR, error.to_json())

    def receive(self) -> bytes:
        return _content(self._next())

    def input_chunks(self) -> Iterator[bytes]:
        """Yield the client's standard input, as far as it is read."""
        while True:
            self.send(Reply.INPUT)
            if not (chunk := self.receive()):
                return
            yield chunk

    def input_blocks(self) -> Iterator[pa.Table]:
        """Yield the blocks of the client's file. Raises the error with which the client fails to read it."""
        while True:
            self.send(Reply.INPUT)
            message = self._next()
            if message.data is None:
                _content(message)
                return
            yield pa.Table.from_batches([message.data])

    @contextmanager
    def cancelling(self, cancellation: Cancellation) -> Iterator[None]:
        """Cancel the statement of the `with` block if the client leaves, as on Ctrl-C.

        A client that a fault has cut off did not choose to leave, so its statement continues.
        """
        has_ended = threading.Event()

        def watch() -> None:  # Flight has no event for this
            while not has_ended.wait(_DISCONNECT_CHECK_SECONDS):
                if self.has_left() and not self._has_failed:
                    cancellation.cancel()

        watcher = threading.Thread(target=watch, daemon=True, name="script client")
        watcher.start()
        try:
            yield
        finally:
            has_ended.set()
            watcher.join()  # Flight frees the call when its handler returns

    def _next(self) -> flight.FlightStreamChunk:
        with suppress(StopIteration, pa.ArrowException, OSError):
            return self._reader.read_chunk()
        raise QueryWasCancelled("The client has disconnected")


def _content(chunk: flight.FlightStreamChunk) -> bytes:
    """Return the data of a client's message, or raise its error."""
    message: bytes = chunk.app_metadata.to_pybytes() if chunk.app_metadata else b""
    if message.startswith(Input.ERROR.value):
        raise error_from_json(message[1:].decode(errors="replace"))
    return message[1:]
