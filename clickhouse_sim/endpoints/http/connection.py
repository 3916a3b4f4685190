"""A request's body and streamed response, for the thread that runs its query."""

from __future__ import annotations

import asyncio
import io
import threading
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import TypeVar

from aiohttp import web
from aiohttp.http import HttpProcessingError

from clickhouse_sim.endpoints.servers import OnLoop
from clickhouse_sim.formats.chunked_file import CHUNK_BYTES
from clickhouse_sim.sql.execute.request import Client
from clickhouse_sim.sql.session.cancellation import Cancellation
from replica.api.errors import CannotReadAllData, ClickHouseError, NetworkError, SocketTimeout

T = TypeVar("T")
_Outcome = web.StreamResponse | BaseException

_IDLE_SECONDS = 300.0
_LATER_BYTES = 2**21  # each chunk after the first costs a call to the event loop


class ClientConnection(Client):
    """The blocking methods move one chunk at a time, so the slower side holds the other back.

    Construct it on the event loop. `outcome` gets the response or the error, which may precede the statement's end.
    """

    is_http = True

    def __init__(self, request: web.BaseRequest, on_loop: OnLoop) -> None:
        self.request = request
        self.stream: web.StreamResponse | None = None  # set once the status is sent
        self._on_loop = on_loop
        self._first, self._ended = b"", True
        self.is_abandoned = self.has_stopped_sending = False
        self.cancellation = Cancellation()
        self.outcome: asyncio.Future[_Outcome] = asyncio.get_running_loop().create_future()

    @property
    def address(self) -> object:
        return self.request.get_extra_info("peername")

    def has_left(self) -> bool:
        """A half-closed connection counts, as in `checkPeerConnected` (HTTPServerRequest.cpp)."""
        return self.is_abandoned or self.has_stopped_sending

    def is_cancelled(self) -> bool:
        return self.cancellation.is_cancelled

    def cut_off(self, error: ClickHouseError) -> None:
        self._conclude(error)

    def run(self, query: Callable[[], web.StreamResponse]) -> None:
        """Run the query on this thread, and pass its outcome to the event loop."""
        try:
            self._conclude(query())
        except BaseException as problem:
            self._conclude(problem)

    def _conclude(self, outcome: _Outcome) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self.outcome.get_loop().call_soon_threadsafe(self._set_outcome, outcome)

    def _set_outcome(self, outcome: _Outcome) -> None:
        if not self.outcome.done():
            self.outcome.set_result(outcome)

    async def start_body(self) -> None:
        """Read the first chunk, which for most requests saves the thread all calls to the event loop."""
        self._first = await self._read(CHUNK_BYTES)

    @property
    def has_body(self) -> bool:
        return bool(self._first)

    def body(self) -> Iterator[bytes]:
        """Raises CannotReadAllData if the body is cut short, and SocketTimeout."""
        yield self._first
        while not self._ended:
            yield self._on_loop(self._read(_LATER_BYTES), threading.TIMEOUT_MAX)

    def send(self, headers: Mapping[str, str], chunks: Iterable[bytes]) -> web.StreamResponse:
        """Send status 200 and a body, but not its end. Raises NetworkError and SocketTimeout."""
        self.stream = stream = web.StreamResponse(headers=headers)
        for chunk in chunks:
            self._on_loop(self._write(stream, chunk), threading.TIMEOUT_MAX)
        return stream

    async def _read(self, enough: int) -> bytes:
        if self.outcome.done() and not self.outcome.cancelled():  # aiohttp is discarding the rest of the body
            raise CannotReadAllData("The connection was closed before the end of the HTTP body")
        content, data = self.request.content, io.BytesIO()
        while data.tell() < enough and not content.at_eof():
            data.write(await _transfer(content.readany(), CannotReadAllData))
        self._ended = content.at_eof()
        return data.getvalue()

    async def _write(self, stream: web.StreamResponse, chunk: bytes) -> None:
        await _transfer(stream.prepare(self.request), NetworkError)
        for start in range(0, len(chunk), CHUNK_BYTES):
            await _transfer(stream.write(chunk[start : start + CHUNK_BYTES]), NetworkError)


async def _transfer(step: Awaitable[T], error: type[ClickHouseError]) -> T:
    try:
        async with asyncio.timeout(_IDLE_SECONDS):
            return await step
    except TimeoutError:
        raise SocketTimeout(f"The client transferred no data for {_IDLE_SECONDS:g} s") from None
    except (HttpProcessingError, web.RequestPayloadError):  # their text may quote the next request
        raise error("The HTTP body is incomplete, or its chunked encoding is malformed") from None
    except OSError as problem:
        raise error(f"The transfer of the HTTP body was interrupted: {problem}") from None
