"""Follow HTTP messages while their bytes pass unchanged, and find the statement in a request (HTTPHandler.cpp)."""

from __future__ import annotations

import email.parser
from collections.abc import Iterable, Iterator
from contextlib import suppress

import h11

from clickhouse_sim.endpoints.compressed_blocks import decompress_blocks
from clickhouse_sim.endpoints.http.encodings import decoded
from clickhouse_sim.formats.chunked_file import as_file
from clickhouse_sim.sql.text.script import next_statement
from clickhouse_sim.verify.backends.proxy.protocols.request import Sink, Wire
from clickhouse_sim.verify.statements.description import Refusal
from replica.api.errors import CannotReadAllData, SqlSyntaxError

MAX_TEXT_BYTES = 2**24
FIRST_READ, _LARGEST_READ = 2**14, 2**18  # the first bytes are searched for the statement
_LOOKAHEAD = 1000


class Message:
    """Reads one request, or the response to a `method`. `sink` gets its raw bytes, except for the `last` ones.

    Methods raise CannotReadAllData if it is incomplete, and Refusal if it is malformed. `rest` follows the message.
    """

    def __init__(self, wire: Wire, sink: Sink, method: bytes = b"", received: bytes = b"") -> None:
        self._wire = wire
        self.sink = sink
        self._parser = h11.Connection(h11.CLIENT if method else h11.SERVER, MAX_TEXT_BYTES)
        if method:
            self._parser.send(h11.Request(method=method, target="/", headers=[("Host", "")]))
        if received:
            self._parser.receive_data(received)
        self.last, self.rest = received, b""
        self.is_complete = False
        self._size = FIRST_READ

    @property
    def keeps_alive(self) -> bool:
        return self.is_complete and self._parser.their_state is h11.DONE and not self._parser.trailing_data[1]

    def request(self) -> h11.Request:
        """The sink gets only the bytes after this."""
        sink, self.sink = self.sink, len
        head = self._event()
        assert isinstance(head, h11.Request)
        self.sink, self.last = sink, self._parser.trailing_data[0]
        return head

    def response(self) -> h11.Response:
        while not isinstance(head := self._event(), h11.Response):
            pass
        return head

    def body(self) -> Iterator[bytes]:
        """Yield the rest of the body, without its chunk sizes."""
        while not self.is_complete:
            if isinstance(event := self._event(), h11.Data):
                yield event.data
            else:
                self.is_complete, self.rest = True, self._parser.trailing_data[0]
                self.last = self.last[: len(self.last) - len(self.rest)]

    def _event(self) -> object:
        try:
            while (event := self._parser.next_event()) is h11.NEED_DATA:
                self.sink(self.last)
                self.last = self._wire.receive(self._size)
                self._size = min(4 * self._size, _LARGEST_READ)
                self._parser.receive_data(self.last)
        except h11.RemoteProtocolError:
            if not self._parser.trailing_data[1]:
                raise Refusal("a message is not valid HTTP/1.1") from None
        else:
            if not isinstance(event, h11.ConnectionClosed):
                return event
        raise CannotReadAllData("The connection was closed in the middle of a message")


def headers_of(head: h11.Request | h11.Response) -> dict[str, str]:
    """Return the headers by their names in lower case. As in ClickHouse, the first of several values counts."""
    return {name.decode(): value.decode(errors="surrogateescape") for name, value in reversed(head.headers)}


def encoded_head(first_line: bytes, headers: Iterable[tuple[bytes, bytes]]) -> bytes:
    return b"\r\n".join([first_line, *map(b": ".join, headers), b"", b""])


def unpacked(body: Iterable[bytes], encoding: str, in_blocks: bool) -> Iterator[bytes]:
    plain = decoded(body, encoding.lower())
    return decompress_blocks(as_file(plain), verify=False) if in_blocks else plain


def read_statement(query: str, body: Iterator[bytes]) -> tuple[str, int]:
    """Read until the statement is complete. Return the text so far, and the offset in bytes of any data, or 0."""
    data, checked = bytearray(query.encode(errors="surrogateescape")), 0
    while True:
        piece = next(filter(None, body), b"")
        data += piece
        if not piece or len(data) >= 2 * checked:
            text, checked = data.decode(errors="surrogateescape"), len(data)
            with suppress(SqlSyntaxError):  # a quote may end in the next piece
                _, end, data_format = next_statement(text)
                if data_format and end < len(text):
                    return text[: end + _LOOKAHEAD], len(text[:end].encode(errors="surrogateescape"))
            if not piece:
                return text, 0
        if len(data) > MAX_TEXT_BYTES:
            raise Refusal(f"a statement is longer than {MAX_TEXT_BYTES:,} bytes")


def form_fields(content_type: str, body: Iterable[bytes]) -> Iterator[tuple[str, str]]:
    """Yield the fields of a multipart form, except for its external tables."""
    if len(data := as_file(body).read(MAX_TEXT_BYTES + 1)) > MAX_TEXT_BYTES:
        raise Refusal(f"a multipart form is longer than {MAX_TEXT_BYTES:,} bytes")
    head = f"Content-Type: {content_type}\r\n\r\n".encode(errors="surrogateescape")
    for part in email.parser.BytesParser().parsebytes(head + data).walk():
        if part.defects:
            raise Refusal("a multipart form is malformed")
        if part.get_filename() is None and isinstance(value := part.get_payload(decode=True), bytes):
            yield str(part.get_param("name", "", "content-disposition")), value.decode(errors="surrogateescape")
