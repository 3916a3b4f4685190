"""How the broker's server treats connections: clients that stall, leave, or close their sending side."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from clickhouse_sim.ingest.partition_log import http_server, open_log
from clickhouse_sim.ingest.partition_log.broker import Broker

pytestmark = [pytest.mark.real_time, pytest.mark.timeout(50)]  # below IDLE_SECONDS

Send = Callable[[bytes], Awaitable[tuple[asyncio.StreamReader, asyncio.StreamWriter]]]
BODY = b'{"items": [{"queue": "q", "transactionId": "a"}]}'


def head(length: object = len(BODY), more: str = "") -> bytes:
    return f"POST /api/v1/push HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n{more}\r\n".encode()


async def outcome(reader: asyncio.StreamReader) -> tuple[int, str]:
    """Wait until the server closes the connection, and return the status and the error code."""
    headers, _, body = (await reader.read()).partition(b"\r\n\r\n")
    status = int(headers.split()[1])
    return status, json.loads(body)["code"] if status >= 400 else ""


@pytest.fixture
async def send(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> AsyncIterator[Send]:
    """Start a server, and yield a function that sends bytes on a new connection. The server must log no error."""

    async def at_once(work):
        return work()

    broker = Broker(open_log(str(tmp_path / "log")), at_once)
    server = http_server.BrokerServer(broker, "127.0.0.1")
    port = await server.listen(0)
    with ExitStack() as connections:

        async def send_bytes(data):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            connections.callback(writer.transport.abort)
            writer.write(data)
            return reader, writer

        yield send_bytes
    await server.close()
    await broker.close()
    assert [each for each in caplog.get_records("call") + caplog.records if each.levelno >= logging.ERROR] == []


async def test_a_client_that_closes_its_sending_side_gets_the_response(send: Send) -> None:
    reader, writer = await send(head() + BODY)
    writer.write_eof()
    assert await outcome(reader) == (201, "")


async def test_a_client_may_wait_for_100_continue(send: Send) -> None:
    reader, writer = await send(head(more="Expect: 100-continue\r\nConnection: close\r\n"))
    assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
    writer.write(BODY)
    assert await outcome(reader) == (201, "")


async def test_a_body_that_is_cut_short_is_not_executed(send: Send) -> None:
    reader, writer = await send(head(len(BODY) + 1) + BODY)
    writer.write_eof()
    assert await reader.read() == b""
    reader, _ = await send(head(more="Connection: close\r\n") + BODY)
    assert b'"status":"queued"' in await reader.read()


async def test_stalled_clients_are_disconnected(send: Send, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_server, "IDLE_SECONDS", 0.5)
    for unfinished in (b"", head()[:30]):
        reader, _ = await send(unfinished)
        assert await reader.read() == b""
    reader, _ = await send(head() + BODY[:5])
    assert await outcome(reader) == (400, "ERR_BAD_REQUEST")


async def test_a_client_that_does_not_read_is_disconnected(send: Send, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_server, "IDLE_SECONDS", 0.5)
    requests = b"GET /openapi.json HTTP/1.1\r\nHost: localhost\r\n\r\n" * 1000
    _, writer = await send(b"")

    async def keep_sending() -> None:
        while True:
            writer.write(requests)
            await writer.drain()

    with pytest.raises(ConnectionError):
        await keep_sending()


@pytest.mark.parametrize("request_head", [head("9" * 5000), head(more="Authorization : Bearer hunter2\r\n")])
async def test_a_malformed_header_is_refused_and_not_quoted(send: Send, request_head: bytes) -> None:
    reader, _ = await send(request_head)
    response = await reader.read()
    assert response.split()[1] == b"400"
    assert b'"code":"ERR_HTTP"' in response
    assert b"hunter2" not in response
