"""A request's body arrives whole, wherever flow control pauses it."""

import asyncio
from unittest.mock import Mock

from aiohttp import web

from clickhouse_sim.endpoints.http.protocol import HttpProtocol


def test_the_last_packet_is_parsed_after_a_pause_at_the_end_of_a_chunk():
    async def upload(size):
        bodies = asyncio.Queue()

        async def handle(request):
            bodies.put_nowait(request.content)
            await asyncio.Event().wait()

        protocol = HttpProtocol(web.Server(handle))
        protocol.connection_made(Mock(get_extra_info=Mock(return_value=None)))
        protocol.data_received(b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n")
        body = await bodies.get()
        protocol.data_received(b"%x\r\n%b\r\n" % (size, bytes(size)))
        first = body.read_nowait()
        protocol.data_received(b"4\r\nlast\r\n0\r\n\r\n")
        return len(first), body.read_nowait(), body.at_eof()

    assert asyncio.run(upload(2**21)) == (2**21, b"last", True)
