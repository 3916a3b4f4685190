"""Find the program's requests in the bytes of a connection, and answer those of HTTP/1.1.

That is the only protocol that the relay knows, because an API fails by answering. In any other, each write of the
program is a request, whether or not it gets a reply.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from http import HTTPStatus
from typing import NamedTuple

import h11

from clickhouse_sim.verify.history.traffic import MOST_TURNS
from clickhouse_sim.verify.history.words import endpoint, first_word, shown_target

_HEAD_BYTES = 2**16
_REQUEST_LINE = re.compile(rb"[\r\n]*([A-Za-z-]+) +([^\r\n]+?) +HTTP/1\.[0-9] *\r?\n")
_END_OF_HEAD = re.compile(rb"\n\r?\n")
_CHUNKED = re.compile(rb"^transfer-encoding[ \t]*:.*chunked", re.IGNORECASE | re.MULTILINE)
_LENGTH = re.compile(rb"^content-length[ \t]*:[ \t]*([0-9]{1,18})", re.IGNORECASE | re.MULTILINE)
_HTTP_2 = b"PRI * HTTP/2"
_OPENING = re.compile(rb"\0*.{0,3}", re.DOTALL)  # a length can begin with zeros


class Request(NamedTuple):
    """`data` is its beginning. Only one of HTTP has an `endpoint`. A report may show `label`, and nothing else."""

    data: bytes
    label: str
    endpoint: str = ""


class Requests:
    """Follows what the program sends on one connection. It is HTTP if it begins with a request line.

    Servers accept much that h11 refuses, such as a target in UTF-8 or a missing Host. So h11 gets only the body.
    """

    def __init__(self) -> None:
        self.is_http = False
        self._is_new = True
        self._head = b""  # of a request whose headers are incomplete
        self._body: h11.Connection | None = None  # the parser of a body that has more to come

    def divide(self, packet: bytes) -> Iterator[tuple[bytes, Request | None]]:
        """Yield the packet in pieces, each with the request that it begins."""
        may_be_http, self._is_new = self._is_new or self.is_http, False
        if self._head or self._body:
            self._follow(packet)
            yield packet, None
        elif may_be_http and (line := _REQUEST_LINE.match(packet)):
            self.is_http = True
            self._follow(packet.lstrip())
            method, target = line[1].decode(), line[2].decode(errors="replace")
            yield packet, Request(packet, f"{method} {shown_target(target)}", f"{method} {endpoint(target)}")
        else:
            for write in _writes(packet):
                yield write, Request(write, first_word(write))

    def _follow(self, data: bytes) -> None:
        """Find the end of the current request. After an invalid one, any request line begins the next."""
        parser, self._body = self._body, None
        if parser is None:
            received, self._head = self._head + data, b""
            if not (end := _END_OF_HEAD.search(received)):
                if len(received) < _HEAD_BYTES:
                    self._head = received
                return
            parser = h11.Connection(h11.SERVER)
            data = _plain_head(received[: end.end()]) + received[end.end() :]
        parser.receive_data(data)
        with suppress(h11.RemoteProtocolError):
            while isinstance(event := parser.next_event(), h11.Request | h11.Data):
                pass
            if event is h11.NEED_DATA:
                self._body = parser


def _plain_head(head: bytes) -> bytes:
    """Return a valid head that announces the same body."""
    framing = b""
    if _CHUNKED.search(head):
        framing = b"Transfer-Encoding: chunked\r\n"
    elif length := _LENGTH.search(head):
        framing = b"Content-Length: %b\r\n" % length[1]
    return b"POST / HTTP/1.1\r\nHost: source\r\n%b\r\n" % framing


def hides_requests(request: Request) -> bool:
    """Return True if it opens HTTP/2 or a tunnel."""
    return request.data.startswith(_HTTP_2) or request.endpoint.startswith("CONNECT ")


def _writes(packet: bytes) -> list[bytes]:
    """Divide a packet where its first bytes recur, as they do if TCP has joined several acknowledgements.

    A wrong division does no harm, since a connection can fail after any byte.
    """
    found = _OPENING.match(packet)
    assert found is not None
    _, *rests = packet.split(found[0], MOST_TURNS)
    return [found[0] + rest for rest in rests]


def error_response(request: Request, status: int) -> bytes:
    """Return a response that closes the connection. Its body is JSON, which a careless client reads as no data."""
    reason = HTTPStatus(status).phrase
    body = json.dumps({"error": f"{reason} (injected fault)"}).encode()
    headers = [("Content-Type", "application/json"), ("Content-Length", str(len(body))), ("Connection", "close")]
    if status == HTTPStatus.TOO_MANY_REQUESTS:
        headers.append(("Retry-After", "1"))
    head = h11.Connection(h11.SERVER).send(h11.Response(status_code=status, reason=reason, headers=headers)) or b""
    return head if request.endpoint.startswith("HEAD ") else head + body


class Reply:
    """Follows the reply to one request of HTTP. It keeps all that it gets.

    `status` is 0 until a head is complete, and 100 only if no final one has followed. With `is_over`, the reply is
    complete, or invalid. With `can_be_cut`, it reports success, and its head tells a client where its body ends.
    """

    def __init__(self) -> None:
        self.status = 0
        self.is_over = self.can_be_cut = False
        self._is_chunked = False
        self._received = bytearray()
        self._head = b""
        self._pieces: list[bytes] = []  # of the body
        self._parser = h11.Connection(h11.CLIENT, _HEAD_BYTES)
        self._parser.send(h11.Request(method="GET", target="/", headers=[("Host", "")]))

    def __len__(self) -> int:
        return len(self._received)

    @property
    def awaits_head(self) -> bool:
        return not (self._head or self.is_over)

    def add(self, packet: bytes | memoryview) -> None:
        self._received += packet
        self._parser.receive_data(bytes(packet))
        try:
            while not self.is_over and (event := self._parser.next_event()) is not h11.NEED_DATA:
                if isinstance(event, h11.InformationalResponse):
                    self.status = event.status_code
                elif isinstance(event, h11.Response):
                    self._read_head(event)
                elif isinstance(event, h11.Data):
                    self._pieces.append(bytes(event.data))
                else:
                    self.is_over = True
        except h11.RemoteProtocolError:
            self.is_over = True

    def _read_head(self, head: h11.Response) -> None:
        self.status, headers = head.status_code, dict(head.headers)
        self._head = bytes(self._received[: len(self._received) - len(self._parser.trailing_data[0])])
        self._is_chunked = b"transfer-encoding" in headers
        has_content = (
            HTTPStatus.OK <= self.status < HTTPStatus.MULTIPLE_CHOICES and self.status != HTTPStatus.NO_CONTENT
        )
        self.can_be_cut = has_content and (self._is_chunked or int(headers.get(b"content-length", 0)) > 0)

    def first_half(self) -> bytes:
        """Return its head and a part of its body. That is nothing if a client could not notice the cut."""
        if not self.can_be_cut:
            return b""
        sent, left = self._head, _cut_position(b"".join(self._pieces))
        for piece in self._pieces:
            if kept := piece[:left]:
                sent += b"%x\r\n%b\r\n" % (len(kept), kept) if self._is_chunked else kept
                left -= len(kept)
        return sent


def _cut_position(body: bytes) -> int:
    """Return a length near half the body. After a line break, what has arrived is valid as CSV or lines of JSON."""
    text = body.rstrip()
    middle = (len(text) + 1) // 2
    return text.rfind(b"\n", 0, middle) + 1 or text.find(b"\n", middle) + 1 or len(text) // 2
