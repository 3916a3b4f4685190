"""Copy a Redis stream to ClickHouse. Entries that no worker acknowledges within a lease are taken over."""

import os

import clickhouse_connect
import redis

STREAM, GROUP, WORKER = os.environ["STREAM"], "clickhouse", f"worker-{os.getpid()}"
LEASE_MS = int(os.environ.get("LEASE_MS", "60000"))
clickhouse = clickhouse_connect.get_client(dsn=os.environ["CLICKHOUSE_URL"])
source = redis.Redis.from_url(os.environ["REDIS_URL"], decode_responses=True, protocol=2)


def abandoned_entries():
    return source.xautoclaim(STREAM, GROUP, WORKER, LEASE_MS, count=3)[1]


def new_entries():
    streams = source.xreadgroup(GROUP, WORKER, {STREAM: ">"}, count=3, block=500)
    return streams[0][1] if streams else []


while True:
    if entries := abandoned_entries() or new_entries():
        rows = [(int(fields["id"]), fields["name"]) for _, fields in entries]
        clickhouse.insert("events", rows, ["id", "name"], column_type_names=["UInt64", "String"])
        source.xack(STREAM, GROUP, *dict(entries))
