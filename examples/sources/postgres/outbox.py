"""Move the rows of a PostgreSQL outbox to ClickHouse. Their removal is committed only after they are stored."""

import os

import clickhouse_connect
import psycopg

TAKE = """
    DELETE FROM outbox WHERE id IN (SELECT id FROM outbox ORDER BY id LIMIT 3 FOR UPDATE)
    RETURNING id, name
"""
clickhouse = clickhouse_connect.get_client(dsn=os.environ["CLICKHOUSE_URL"])

with psycopg.connect(os.environ["POSTGRES_URL"]) as postgres:
    while rows := postgres.execute(TAKE).fetchall():
        clickhouse.insert("events", rows, ["id", "name"], column_type_names=["UInt64", "String"])
        postgres.commit()
