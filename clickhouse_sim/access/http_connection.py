"""Handle one HTTP connection with aiohttp, for a replica's HTTP interface and for the broker.

aiohttp has no public way to choose the parser, or to respond after a client has closed its sending side. This module
uses private state for both, which is why `pyproject.toml` pins aiohttp.
"""

from __future__ import annotations

import asyncio

from aiohttp import web
from aiohttp.helpers import DEFAULT_CHUNK_SIZE
from aiohttp.http_parser import HeadersParser, HttpRequestParserPy


class HttpConnection(web.RequestHandler):
    """A connection that parses with a subclass of aiohttp's Python parser, and writes no access log.

    `input_ended` is set once the client has closed the connection or only its sending side. Both look the same until
    the server sends something, so complete requests still get their responses.

    The body of a refused request is read and discarded for `discard_seconds`. Many clients read an error only after
    sending the whole body, and would see a reset instead.
    """

    def __init__(
        self,
        server: web.Server,
        parser_class: type[HttpRequestParserPy],
        *,
        keep_alive_seconds: float,
        discard_seconds: float,
        max_uri_bytes: int,
        max_header_bytes: int,
        lenient_headers: bool = False,
    ) -> None:
        self.input_ended = asyncio.Event()
        loop = asyncio.get_running_loop()
        super().__init__(
            server,
            loop=loop,
            access_log=None,  # type: ignore[arg-type]  # documented, but not annotated
            keepalive_timeout=keep_alive_seconds,
            lingering_time=discard_seconds,
        )
        self._parser = parser_class(
            self,
            loop,
            DEFAULT_CHUNK_SIZE,
            max_line_size=max_uri_bytes,
            max_field_size=max_header_bytes,
            payload_exception=web.RequestPayloadError,
            auto_decompress=False,
            max_msg_queue_size=self._max_msg_queue_size,
        )
        self._parser._headers_parser = HeadersParser(max_field_size=max_header_bytes, lax=lenient_headers)

    def data_received(self, data: bytes) -> None:
        try:
            super().data_received(data)
            # After a pause at the end of a chunk, aiohttp holds back the next packet, which may be the last.
            if self._parser is not None and self._parser._payload_has_more_data and not self._reading_paused:
                super().data_received(b"")
        except ValueError:  # the parser lets it escape for a Content-Length of thousands of digits
            self.force_close()

    def eof_received(self) -> bool:  # type: ignore[override]  # as in asyncio, True keeps the connection open
        is_idle = not self._messages and self._waiter is not None
        is_cut_short = self._parser is None or self._parser._payload_parser is not None
        if is_idle or is_cut_short or not self._request_count:
            return False
        self.input_ended.set()
        if not self._messages:
            self.close()  # after the current response
        return True

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        if self.input_ended.is_set() and not self._messages:
            self.close()  # this is the last response
        return await super().finish_response(request, resp, start_time)
