"""system.query_log shows what the server saw of a request, not the network error that its client got."""

from urllib.error import HTTPError
from urllib.request import urlopen

import pytest
from clickhouse_driver import Client
from clickhouse_driver.errors import Error

from tests.support.cli_cluster import CliCluster

INSERT = "INSERT INTO t VALUES (1), (2)"
TWO_BLOCKS = "INSERT INTO t SELECT number FROM numbers(2) SETTINGS max_block_size = 1, min_insert_block_size_rows = 1"
START = ("QueryStart", 0)


@pytest.fixture
def cluster():
    with CliCluster(1) as cluster:
        cluster.sql("CREATE TABLE t (id UInt64) ENGINE = MergeTree ORDER BY id")
        yield cluster


def logged(cluster):
    return cluster.sql("SELECT type, written_rows FROM system.query_log WHERE query_id = 'q' ORDER BY type")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sql", "fault", "place", "expected"),
    [
        (INSERT, "lost-request", {}, []),
        (INSERT, "proxy-503", {}, []),
        (INSERT, "lost-response", {}, [START, ("QueryFinish", 2)]),
        (INSERT, "proxy-504-after", {}, [START, ("QueryFinish", 2)]),
        (INSERT, "memory-limit", {}, [START, ("ExceptionWhileProcessing", 0)]),
        (TWO_BLOCKS, "lost-request", {"skip": 1}, [START, ("ExceptionWhileProcessing", 1)]),
        (TWO_BLOCKS, "lost-response", {}, [START, ("ExceptionWhileProcessing", 1)]),
        (TWO_BLOCKS, "lost-response", {"skip": 1}, [START, ("QueryFinish", 2)]),
        ("WITH 1 AS n INSERT INTO t SELECT n", "lost-response", {}, [START, ("QueryFinish", 1)]),
        ("CREATE TABLE u ORDER BY n AS SELECT 1 n", "lost-response", {}, [START, ("ExceptionWhileProcessing", 1)]),
        ("TRUNCATE t", "lost-request", {"statement": "TRUNCATE"}, []),
        ("TRUNCATE t", "lost-response", {"statement": "TRUNCATE"}, [START, ("QueryFinish", 0)]),
    ],
)
def test_over_http(cluster, sql, fault, place, expected):
    cluster.inject(fault, **place)
    with pytest.raises((ConnectionError, HTTPError)):
        urlopen(f"{cluster.url}/?query_id=q", sql.encode())
    assert logged(cluster) == expected


@pytest.mark.parametrize(
    ("fault", "expected"), [("lost-request", []), ("lost-response", [START, ("QueryFinish", 2)])]
)
def test_over_the_native_protocol(cluster, fault, expected):
    cluster.inject(fault)
    with Client("127.0.0.1", cluster.native_port) as client, pytest.raises((Error, EOFError, OSError)):
        client.execute("INSERT INTO t VALUES", [(1,), (2,)], query_id="q", settings={"async_insert": 0})
    assert logged(cluster) == expected
