"""Unmodified ClickHouse clients."""

import json
import shutil
import subprocess
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from uuid import UUID
from zoneinfo import ZoneInfo

import clickhouse_connect
import pandas as pd
import pyarrow as pa
import pytest
from clickhouse_connect.driver.exceptions import DatabaseError, StreamFailureError

from replica.definition.sql_engine.engine import connect
from tests.support.http_cluster import FAILS_LATE

pytestmark = pytest.mark.slow

NODE = Path(__file__).with_name("node")
COLUMNS = {"k": [1, 2], "s": ["é", "b"]}
ROWS = list(zip(*COLUMNS.values(), strict=True))


def client_of(replica, **options):
    return clickhouse_connect.get_client(dsn=replica.url, **options)


@pytest.mark.parametrize(
    ("method", "data"),
    [("insert", ROWS), ("insert_df", pd.DataFrame(COLUMNS)), ("insert_arrow", pa.table(COLUMNS))],
)
def test_an_insert_repeated_on_another_replica_is_stored_once(r1, r2, method, data):
    table, clients = r1.create(), [client_of(r1), client_of(r2, compress="zstd")]
    for client in clients:
        assert getattr(client, method)(table, data).written_rows == 2
    for client in clients:
        client.command(f"SYSTEM SYNC REPLICA {table}")
        select = f"SELECT * FROM {table} ORDER BY k"
        assert client.query(select).result_rows == ROWS
        assert client.query_arrow(select).to_pydict() == client.query_df(select).to_dict("list") == COLUMNS


@pytest.mark.parametrize("compress", [False, "lz4", "zstd", "gzip"])
def test_large_inserts_and_results(r1, compress):
    table, client = r1.create(), client_of(r1, compress=compress)
    rows = [(k, f"{k:040}") for k in range(70_000)]
    client.insert(table, rows)
    assert client.query(f"SELECT * FROM {table} ORDER BY k").result_rows == rows


def test_types_survive_the_round_trip(r1):
    values = {
        "DateTime('Asia/Tokyo')": datetime(2024, 1, 2, 3, tzinfo=ZoneInfo("Asia/Tokyo")),
        "UUID": UUID(int=7),
        "Decimal(9, 2)": Decimal("1.25"),
        "LowCardinality(Nullable(String))": None,
        "Map(String, Array(Int8))": {"a": [-1]},
        "JSON": {"a": 1},
    }
    table, client = (
        r1.create(", ".join(f"c{n} {kind}" for n, kind in enumerate(values)), "ORDER BY c0"),
        client_of(r1),
    )
    client.insert(table, [list(values.values())])
    assert client.query(f"SELECT * FROM {table}").result_rows == [tuple(values.values())]


def test_parameters_sessions_and_errors(r1):
    client = client_of(r1)
    assert client.ping()
    for text in ("it's\t\\ é\n", "long" * 10_000):  # the long one is sent as a multipart form
        assert client.query("SELECT {s:String}", parameters={"s": text}).result_rows == [(text,)]
    client.command("SET max_block_size = 12345")
    assert client.command("SELECT getSetting('max_block_size')") == 12345
    with pytest.raises(DatabaseError, match="UNKNOWN_TABLE"):
        client.query("SELECT * FROM missing")
    with pytest.raises(StreamFailureError, match="Code: 395"), client.query_column_block_stream(FAILS_LATE) as blocks:
        list(blocks)


@pytest.mark.skipif(
    not (shutil.which("node") and (NODE / "node_modules").exists()),
    reason="Node.js or @clickhouse/client is not installed (scripts/peers node)",
)
def test_the_node_client(r1, r2):
    output = subprocess.check_output(["node", NODE / "client.mjs", r1.create(), r1.url, r2.url], timeout=120)
    expected = {"rows": [{"s": "é"}, {"s": "b"}], "pings": [True, True], "error": ["60", "UNKNOWN_TABLE"]}
    assert json.loads(output) == expected


@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_curl(r1, r2):
    def curl(*arguments, data=b""):
        return subprocess.check_output(["curl", "-sSf", "--noproxy", "*", *arguments], input=data, timeout=120)

    table, data = r1.create(), b"".join(b"%d,a+b&c=%%20\n" % k for k in range(100_000))
    for replica in (r1, r2):
        assert curl(f"{replica.url}/?query=INSERT+INTO+{table}+FORMAT+CSV", "--data-binary", "@-", data=data) == b""
    curl(r2.url, "-d", f"SYSTEM SYNC REPLICA {table}")
    assert curl(r2.url, "--compressed", "-d", f"SELECT count(), any(s) FROM {table}") == b"100000\ta+b&c=%20\n"
    assert curl(r1.url, "-F", "query=SELECT {a:UInt8} + 1", "-F", "param_a=2") == b"3\n"


def test_the_same_rows_have_the_same_id_in_every_format(r1):
    table = r1.create()
    for name in ("Native", "RowBinary", "Values", "CSV", "TSV", "JSON", "JSONEachRow", "Parquet", "Arrow"):
        with connect() as engine:
            data = engine.query("SELECT number AS k, toString(k) AS s FROM numbers(1000)", name).data
        r1.sql(data, query=f"INSERT INTO {table} FORMAT {name}", async_insert=0)
        assert r1.sql(f"SELECT count() FROM {table}") == "1000", name
