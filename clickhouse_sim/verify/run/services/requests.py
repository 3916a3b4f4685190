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
_OPENING = re.compile(rb"\0*.{0,3}", re.DOTALL)  # a length can begin with zeros


class Request(NamedTuple):
    """`data` is its beginning. Only one of HTTP has an `endpoint`. A report may show `label`, and nothing else."""

    data: bytes
    label: str
    endpoint: str = ""


class Requests:
    """Follows what the program sends on one connection. It is HTTP for as long as the parser accepts it."""

    def __init__(self) -> None:
        self._may_be_http = True
        self._unfinished: h11.Connection | None = None  # the parser of a request that has more to come

    def divide(self, packet: bytes) -> Iterator[tuple[bytes, Request | None]]:
        """Yield the packet in pieces, each with the request that it begins."""
        if self._may_be_http:
            with suppress(h11.RemoteProtocolError):
                request = self._follow_http(packet)
                yield packet, request
                return
        self._may_be_http = False
        for write in _writes(packet):
            yield write, Request(write, first_word(write))

    def _follow_http(self, packet: bytes) -> Request | None:
        parser, request = self._unfinished or h11.Connection(h11.SERVER, _HEAD_BYTES), None
        parser.receive_data(packet)
        if self._unfinished is None:
            head = parser.next_event()
            if not isinstance(head, h11.Request) or not head.http_version.startswith(b"1."):
                raise h11.RemoteProtocolError("the packet does not begin with the head of a request")
            method, target = head.method.decode(), head.target.decode(errors="replace")
            request = Request(packet, f"{method} {shown_target(target)}", f"{method} {endpoint(target)}")
        while isinstance(event := parser.next_event(), h11.Data):
            pass
        self._unfinished = parser if event is h11.NEED_DATA else None
        return request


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
    server = h11.Connection(h11.SERVER)
    server.receive_data(request.data)
    server.next_event()
    head = server.send(h11.Response(status_code=status, reason=reason, headers=headers)) or b""
    return head if request.endpoint.startswith("HEAD ") else head + body


def response_status(reply: memoryview) -> int:
    """Return the status in the first packet of a reply of HTTP, or 0. It is 100 only if no final one follows."""
    client = h11.Connection(h11.CLIENT, _HEAD_BYTES)
    client.send(h11.Request(method="GET", target="/", headers=[("Host", "")]))
    client.receive_data(bytes(reply[:_HEAD_BYTES]))
    status = 0
    with suppress(h11.RemoteProtocolError):
        while isinstance(head := client.next_event(), h11.InformationalResponse | h11.Response):
            status = head.status_code
    return status
