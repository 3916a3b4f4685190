"""Unmodified clickhouse-driver and asynch."""

from datetime import UTC, date, datetime
from decimal import Decimal
from ipaddress import IPv6Address
from uuid import UUID

import asynch
import pytest
from clickhouse_driver import Client
from clickhouse_driver.errors import ServerException

from tests.support.http_cluster import FAILS_LATE, HttpReplica

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

VALUES = {
    "Int128": -(2**100),
    "Bool": True,
    "Decimal(20, 2)": Decimal("1.25"),
    "Date": date(2024, 2, 29),
    "DateTime('Asia/Tokyo')": datetime(2024, 1, 1, tzinfo=UTC),
    "DateTime64(3, 'UTC')": datetime(2024, 1, 1, 0, 0, 0, 5000, UTC),
    "UUID": UUID(int=7),
    "IPv6": IPv6Address("::1"),
    "Enum8('a' = 1)": "a",
    "Nullable(String)": None,
    "LowCardinality(Nullable(String))": "é",
    "Array(LowCardinality(String))": ["a", "b"],
    "Map(String, UInt8)": {"k": 1},
    "Tuple(UInt8, String)": (1, "a"),
}
COLUMNS = "k UInt64, " + ", ".join(f"c{at} {type_text}" for at, type_text in enumerate(VALUES))
ROWS = [(key, *VALUES.values()) for key in range(5)]


@pytest.mark.parametrize(
    "options",
    [{}, {"compression": "lz4"}, {"compression": "zstd"}]
    + [{"client_revision": each} for each in (54406, 54429, 54441, 54442, 54448, 54449, 54453, 54454, 54456, 54458)],
    ids=str,
)
def test_driver_round_trip(connect, http, options):
    client, table = connect(settings={"insert_block_size": 2}, **options), http.create(COLUMNS)
    assert client.execute(f"INSERT INTO {table} VALUES", list(ROWS)) == 5
    assert client.execute(f"SELECT * FROM {table} ORDER BY k") == ROWS


@pytest.mark.parametrize("compression", [False, True])
async def test_asynch(cluster, http, compression):
    table = http.create(COLUMNS)
    connection = asynch.Connection(host=cluster.host, port=cluster.native_port, compression=compression)
    async with connection, connection.cursor() as cursor:
        for _ in range(2):
            await cursor.execute(f"INSERT INTO {table} VALUES", list(ROWS))
        await cursor.execute(f"SELECT * FROM {table} ORDER BY k")
        assert await cursor.fetchall() == ROWS
        with pytest.raises(asynch.errors.ServerException, match="Code: 60"):
            await cursor.execute("SELECT * FROM missing")


@pytest.mark.parametrize(("async_insert", "block_size"), [(0, 2), (1, 2), (1, 1)])
def test_a_block_repeated_over_http_is_a_duplicate(cluster, client, http, async_insert, block_size):
    table, settings = http.create(), {"async_insert": async_insert, "insert_block_size": block_size}
    client.execute(f"INSERT INTO {table} VALUES", [(1, "a"), (2, "b")], settings=settings)
    assert client.last_query.progress.written_rows == 2
    HttpReplica(cluster.urls["r2"]).sql(f"INSERT INTO {table} FORMAT CSV 1,a\n2,b")
    cluster.wait_until_synced()
    assert client.execute(f"SELECT count() FROM {table}") == [(2,)]


def test_a_token_replaces_the_content(client, http):
    table = http.create()
    for key, token in ((1, "a"), (2, "a"), (1, "b")):
        client.execute(f"INSERT INTO {table} (k) VALUES", [(key,)], settings={"insert_deduplication_token": token})
    assert client.execute(f"SELECT k FROM {table}") == [(1,), (1,)]


def test_forms_of_insert(client, http):
    table = http.create("k UInt64, d UInt64 DEFAULT k * 2, m UInt64 MATERIALIZED k + 1")
    client.execute(f"INSERT INTO {table} VALUES", [])
    client.execute(f"INSERT INTO {table} VALUES (1, 2)")
    client.execute(f"INSERT INTO {table} (d, k) VALUES ;", [(4, 2)])
    client.execute(f"INSERT INTO {table} (k) FORMAT CSV\n", [(3,)])
    client.execute(f"INSERT INTO {table} (k) SELECT 4")
    client.execute(f"INSERT INTO {table} (k) SELECT length(s) FROM input('s String') FORMAT Native", [("abcde",)])
    assert client.execute(f"SELECT *, m FROM {table} ORDER BY k") == [(k, 2 * k, k + 1) for k in range(1, 6)]


@pytest.mark.parametrize("method", ["LZ4", "ZSTD"])
def test_large_results_are_streamed(connect, method):
    client = connect(compression=True, settings={"network_compression_method": method, "max_block_size": 200_000})
    assert client.execute("SELECT number FROM numbers(500000)", columnar=True) == [tuple(range(500_000))]
    assert (client.last_query.profile_info.rows, client.last_query.profile_info.blocks) == (500_000, 3)
    client.execute("SELECT sum(number) FROM numbers(1000)")
    assert client.last_query.progress.rows == 1000


def test_kinds_of_result(client):
    assert client.execute("SELECT 1 AS a WHERE 0", with_column_types=True) == ([], [("a", "UInt8")])
    assert client.execute("SELECT 1, 1, NULL, [] FORMAT JSON") == [(1, 1, None, [])]
    assert client.execute("EXISTS TABLE missing") == [(0,)]
    assert client.execute("EXPLAIN SYNTAX SELECT 1")[0][0].startswith("SELECT 1")
    totals = "SELECT nullIf(number % 2, 5) AS k, count() FROM numbers(3) GROUP BY k WITH TOTALS ORDER BY k"
    assert client.execute(totals, settings={"extremes": 1}) == [(0, 2), (1, 1), (None, 3), (0, 1), (1, 2)]


@pytest.mark.parametrize("setting", ["max_result_rows", "limit", "describe_include_subcolumns"])
def test_settings_do_not_change_the_header(client, setting):
    assert client.execute("SELECT [1], 2, 3", settings={setting: 1}) == [([1], 2, 3)]


def test_server_side_parameters(connect):
    client, values = connect(settings={"server_side_params": True}), {"s": "it's\t\\ é", "n": 7}
    assert client.execute("SELECT {s:String}, {n:UInt8}", values) == [tuple(values.values())]


def test_a_connection_is_a_session(connect):
    client, state = connect(database="system"), "SELECT currentDatabase(), getSetting('max_block_size')"
    client.execute("SET max_block_size = 7")
    assert client.execute(state, settings={"max_block_size": 8, "no_such_setting": 1}) == [("system", 8)]
    client.execute("USE default")
    assert client.execute(state) == [("default", 7)]


@pytest.mark.parametrize(
    ("options", "sql", "code"),
    [
        ({}, "SELEC", 62),
        ({}, FAILS_LATE, 395),
        ({}, "INSERT INTO missing VALUES", 60),
        ({}, "SELECT * FROM file('rows.csv')", 497),
        ({"database": "missing"}, "SELECT 1", 81),
        ({"client_revision": 54400}, "SELECT 1", 48),
        ({"settings": {"readonly": 1}}, "CREATE DATABASE d", 164),
        ({"settings": {"max_query_size": 5}}, "SELECT 1", 62),
        ({"settings": {"no_such_setting": 1}, "settings_is_important": True}, "SELECT 1", 115),
    ],
)
def test_errors(connect, options, sql, code):
    with pytest.raises(ServerException) as raised:
        connect(**options).execute(sql)
    assert raised.value.code == code


def test_the_fixture_fails_over_after_a_crash(chsim_cluster):
    chsim_cluster.sql("CREATE TABLE t ON CLUSTER default (k UInt8) ENGINE = ReplicatedMergeTree ORDER BY k")
    chsim_cluster.inject("kill-after-commit")
    with Client(chsim_cluster.host, chsim_cluster.native_port) as client:
        with pytest.raises(EOFError):
            client.execute("INSERT INTO t VALUES", [(1,)])
        client.execute("INSERT INTO t VALUES", [(1,)])
        assert client.connection.server_info.display_name == "r2"
    with Client(chsim_cluster.host, chsim_cluster.native_ports["r1"]) as client:
        with pytest.raises(EOFError):
            client.execute("SELECT 1")
        chsim_cluster.start("r1")
        chsim_cluster.wait_until_synced()
        assert client.execute("SELECT k FROM t") == [(1,)]
