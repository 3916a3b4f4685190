"""aiohttp's handler of one connection, adapted to ClickHouse's clients."""

from __future__ import annotations

import asyncio
import threading
from typing import Any

from aiohttp import web, web_protocol
from aiohttp.http_exceptions import LineTooLong
from aiohttp.http_parser import HttpRequestParserPy

from clickhouse_sim.endpoints.http.errors import error_response
from replica.api.errors import BadArguments, ClickHouseError

_MAX_URI_BYTES = 2**20  # http_max_uri_size
_MAX_HEADER_BYTES = 2**18  # http_max_field_name_size and http_max_field_value_size
_DISCARD_SECONDS = 3600.0
_PARSER_LOCK = threading.Lock()


class HttpProtocol(web.RequestHandler):
    """Accepts any bytes in a URL, and never repeats a URL or header, which may hold a password."""

    def __init__(self, server: web.Server) -> None:
        # The C parser rejects the unescaped UTF-8 that curl sends, and aiohttp has no option to choose a parser. The
        # change is undone because this process may be a user's test, with servers of its own.
        module: Any = web_protocol
        with _PARSER_LOCK:
            usual, module.HttpRequestParser = module.HttpRequestParser, HttpRequestParserPy
            try:
                super().__init__(
                    server,
                    loop=asyncio.get_running_loop(),
                    access_log=None,  # type: ignore[arg-type]  # documented, but not annotated
                    auto_decompress=False,
                    max_line_size=_MAX_URI_BYTES,
                    max_field_size=_MAX_HEADER_BYTES,
                    # Many clients read an error only after sending the whole body. Closing earlier would reset them.
                    lingering_time=_DISCARD_SECONDS,
                )
            finally:
                module.HttpRequestParser = usual

    def data_received(self, data: bytes) -> None:
        try:
            super().data_received(data)
            # After a pause at the end of a chunk, aiohttp 3.14 holds back the next packet, which may be the last.
            if getattr(self._parser, "_payload_has_more_data", False) and not self._reading_paused:
                super().data_received(b"")
        except ValueError:  # the parser lets it escape for a Content-Length of thousands of digits
            self.force_close()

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


def _malformed(problem: BaseException | None) -> ClickHouseError:
    if isinstance(problem, LineTooLong):
        return BadArguments(
            f"A URL may have {_MAX_URI_BYTES:,} bytes and a header {_MAX_HEADER_BYTES:,}: send the query in the body"
        )
    return BadArguments(
        f"The request is not valid HTTP ({type(problem).__name__}). Percent-encode spaces and control characters in "
        "the URL, check the headers, and connect without TLS"
    )
