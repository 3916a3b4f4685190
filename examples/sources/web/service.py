"""Accept events over HTTP. A request succeeds only after its rows are stored, and the sender repeats the others."""

import asyncio
import os

import clickhouse_connect
from aiohttp import web

clickhouse = clickhouse_connect.get_client(dsn=os.environ["CLICKHOUSE_URL"], autogenerate_session_id=False)


def store(event):
    rows = [(event["id"], event["name"])]
    clickhouse.insert("events", rows, ["id", "name"], column_type_names=["UInt64", "String"])


async def receive(request):
    event = await request.json()
    await asyncio.to_thread(store, event)  # an error becomes status 500
    return web.Response(status=204)


app = web.Application()
app.router.add_post("/events", receive)
web.run_app(app, host="127.0.0.1", port=int(os.environ["PORT"]))
