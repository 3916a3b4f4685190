"""Run SQL through the dispatcher against one in-process server."""

from __future__ import annotations

import io
from contextlib import nullcontext
from itertools import count
from types import SimpleNamespace

from clickhouse_sim.simulation.scenarios.sql import in_greenlet, wait
from clickhouse_sim.sql.execute.request import Request, run_request
from clickhouse_sim.sql.servers import OneServer
from clickhouse_sim.sql.session.session import Session
from replica.api.commands import from_json, to_json
from replica.api.rows import InsertBlock


class SqlSession:
    """`await session(sql)` returns TabSeparated text. Commands pass through their wire form."""

    def __init__(self, server, session=None):
        self._server, self._session = server, session or Session()

    async def __call__(self, sql: str) -> str:
        request = Request(io.BytesIO(sql.encode()), {"async_insert": "0"})
        return await in_greenlet(
            lambda: b"".join(run_request(request, self._session, OneServer(self)).chunks).decode()
        )

    def execute(self, command):
        return wait(self._server.execute(from_json(to_json(command))))

    def scan(self, request):
        return wait(self._server.scan(request))

    def insert(self, database, table, schema, options):
        numbers = count()

        def send(block):
            return wait(self._server.insert(InsertBlock(database, table, options, next(numbers), block)))

        return nullcontext(SimpleNamespace(send=send))
