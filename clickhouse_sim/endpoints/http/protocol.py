"""aiohttp's handler of one connection, adapted to ClickHouse's clients."""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import Iterable
from typing import Any, cast

from aiohttp import web
from aiohttp.http_exceptions import InvalidURLError, LineTooLong
from aiohttp.http_parser import HttpRequestParserPy, RawRequestMessage

from clickhouse_sim.access.http_connection import HttpConnection
from clickhouse_sim.endpoints.http.errors import error_response
from replica.api.errors import BadArguments, ClickHouseError

KEEP_ALIVE_SECONDS = 30  # keep_alive_timeout

_MAX_REQUESTS = 10_000  # max_keep_alive_requests
_RESPONSE_START = b"HTTP/1."
_MAX_URI_BYTES = 2**20  # http_max_uri_size
_MAX_HEADER_BYTES = 2**18  # http_max_field_name_size and http_max_field_value_size
_DISCARD_SECONDS = 3600.0
_MALFORMED_URL = re.compile(rb"[^ -~]|%(?![0-9A-Fa-f]{2})")


class _Parser(HttpRequestParserPy):
    """Refuses the malformed URLs that ClickHouse refuses and, like ClickHouse, needs no Host header."""

    def parse_message(self, lines: list[bytes]) -> RawRequestMessage:
        if _MALFORMED_URL.search(lines[0]):
            raise InvalidURLError("")
        if not any(line[:5].lower() == b"host:" for line in lines):
            lines = [lines[0], b"Host: localhost", *lines[1:]]
        return super().parse_message(lines)


class HttpProtocol(HttpConnection):
    """A connection of the HTTP interface. Its errors never repeat a URL or header, which may hold a password."""

    def __init__(self, server: web.Server, keep_alive_seconds: int = KEEP_ALIVE_SECONDS) -> None:
        self._requests_left = _MAX_REQUESTS
        super().__init__(
            server,
            _Parser,
            keep_alive_seconds=keep_alive_seconds,
            discard_seconds=_DISCARD_SECONDS,
            max_uri_bytes=_MAX_URI_BYTES,
            max_header_bytes=_MAX_HEADER_BYTES,
            lenient_headers=True,  # as in ClickHouse, the first of repeated headers counts
        )

    def probe(self, request: web.BaseRequest) -> None:
        """Abort the connection if the client has closed it for good. Call it repeatedly after `input_ended`.

        A closed socket responds to data with a reset. Each call therefore sends one more of the bytes with which
        every response begins. One is not enough behind a relay, such as Docker's.
        """
        if self.transport is None:
            return
        if not request.writer.output_size:
            if not isinstance(self.transport, _EarlyStart):
                self.transport = cast(asyncio.Transport, _EarlyStart(self.transport))
            cast(_EarlyStart, self.transport).send_next_byte()
        if self.transport.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            self.transport.abort()

    def announce_keep_alive(self, response: web.StreamResponse) -> None:
        """Add the headers of `setResponseDefaultHeaders` (HTTPCommon.cpp) to a response that is about to be sent."""
        self._requests_left -= 1
        if response.keep_alive and self._requests_left > 0:
            response.headers["Connection"] = "Keep-Alive"
            response.headers["Keep-Alive"] = f"timeout={self.keepalive_timeout}, max={self._requests_left}"
        else:
            response.headers["Connection"] = "Close"
            response.force_close()

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        if isinstance(resp, web.HTTPExpectationFailed):  # aiohttp raises it before any middleware runs
            resp.text = "The Expect header must be 100-continue.\n"
        return await super().finish_response(request, resp, start_time)

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        if status != web.HTTPBadRequest.status_code:
            return super().handle_error(request, status, exc)
        response = error_response(_malformed(exc), {})
        response.force_close()
        return response


class _EarlyStart:
    """A transport that can send the first bytes of a response in advance, and then omits them from the response."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._sent = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)

    def send_next_byte(self) -> None:
        if self._sent < len(_RESPONSE_START):
            self._transport.write(_RESPONSE_START[self._sent : self._sent + 1])
            self._sent += 1

    def write(self, data: bytes) -> None:
        sent, self._sent = self._sent, 0
        self._transport.write(data[sent:])

    def writelines(self, chunks: Iterable[bytes]) -> None:
        self.write(b"".join(chunks))


def _malformed(problem: BaseException | None) -> ClickHouseError:
    if isinstance(problem, LineTooLong):
        return BadArguments(
            f"A URL may have {_MAX_URI_BYTES:,} bytes and a header {_MAX_HEADER_BYTES:,}: send the query in the body"
        )
    if isinstance(problem, InvalidURLError):
        return BadArguments("Malformed HTTP request URI: percent-encode % and every byte outside printable ASCII")
    return BadArguments(
        f"The request is not valid HTTP ({type(problem).__name__}). Percent-encode spaces in the URL, check the "
        "headers, and connect without TLS"
    )
