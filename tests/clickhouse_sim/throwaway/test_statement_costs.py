"""What common statements ask of the SQL engine, the coordinator and other threads."""

import asyncio
import itertools
from collections import Counter
from urllib.parse import urlencode
from urllib.request import urlopen

import pytest

from coordinator.clients.local_service import LocalService
from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.connection import ChildConnection
from tests.support.cli_cluster import CliCluster

pytestmark = pytest.mark.slow

TABLE = "(id UInt64, at DateTime, user String) ENGINE = ReplicatedMergeTree PARTITION BY {} ORDER BY cityHash64(user)"
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def cluster():
    with CliCluster(3) as running:
        yield running


@pytest.fixture
def cost(monkeypatch):
    """Return a function that counts the calls during an action. Its first run fills the caches."""
    calls = Counter()

    def count(owner, name, label):
        original = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *given: (calls.update([label]), original(*given))[1])

    count(ChildConnection, "_begin", "engine")
    count(LocalService, "receive", "coordinator")
    count(asyncio, "run_coroutine_threadsafe", "loop")

    def of(action):
        action(next(NUMBERS))
        calls.clear()
        action(next(NUMBERS))
        return calls.copy()

    return of


def created(cluster, partition_by="toYYYYMM(at)"):
    name = f"t{next(NUMBERS)}"
    cluster.sql(f"CREATE TABLE {name} {TABLE.format(partition_by)}")
    cluster.sql(f"SYSTEM STOP MERGES ON CLUSTER default {name}")
    return name


def test_a_known_definition_is_only_parsed(cluster, cost):
    calls = cost(lambda n: cluster.sql(f"CREATE TABLE t{n} {TABLE.format('toYYYYMM(at)')}"))
    assert calls["engine"] == 1
    assert calls["coordinator"] <= 160


def test_a_definition_is_validated_again_under_other_settings(cluster):
    table = "(a UInt8 CODEC(Gorilla, Gorilla)) ENGINE = MergeTree ORDER BY a"
    cluster.sql(f"SET allow_suspicious_codecs = 1; CREATE TABLE allowed {table}")
    with pytest.raises(ClickHouseError, match="allow_suspicious_codecs"):
        cluster.sql(f"CREATE TABLE refused {table}")


@pytest.mark.parametrize(("partition_by", "queries"), [("toYYYYMM(at)", 0), ("cityHash64(user) % 4", 1)])
def test_insert_values(cluster, cost, partition_by, queries):
    table = created(cluster, partition_by)
    calls = cost(lambda n: cluster.sql(f"INSERT INTO {table} VALUES ({n}, '2025-01-01 00:00:00', 'u')"))
    assert calls["engine"] == queries


@pytest.mark.parametrize(("rows", "calls_to_loop"), [(1, 2), (100_000, 3)])
def test_row_binary_over_http(cluster, cost, rows, calls_to_loop):
    table = f"t{next(NUMBERS)}"
    cluster.sql(f"CREATE TABLE {table} (id UInt64, s String) ENGINE = MergeTree ORDER BY id")
    url = f"{cluster.url}/?{urlencode({'query': f'INSERT INTO {table} FORMAT RowBinary', 'async_insert': 0})}"
    calls = cost(lambda n: urlopen(url, (n.to_bytes(8, "little") + b"\x0812345678") * rows).close())
    assert (calls["engine"], calls["loop"]) == (0, calls_to_loop)
    assert cluster.sql(f"SELECT count() FROM {table}") == [(2 * rows,)]


def test_plain_json_over_http(cluster, cost):
    insert = f"INSERT INTO {created(cluster)} SETTINGS async_insert = 0 FORMAT JSONEachRow ".encode()
    row = b'{"user": "u", "id": %d, "at": "2025-01-01 00:00:00"}'
    assert cost(lambda n: urlopen(cluster.url, insert + row % n).close())["engine"] == 0


@pytest.mark.parametrize("format", ["Native", "JSONEachRow"])
def test_an_ordinary_insert_asks_the_engine_only_for_its_default(cluster, cost, format):
    table = f"t{next(NUMBERS)}"
    cluster.sql(f"""
        CREATE TABLE {table} (id UInt64, plan LowCardinality(String), at DateTime64(3) DEFAULT now64())
        ENGINE = ReplicatedReplacingMergeTree PARTITION BY id % 2 ORDER BY id;
        SYSTEM STOP MERGES ON CLUSTER default {table}
    """)
    rows = f"SELECT number AS id, toLowCardinality('free') AS plan FROM numbers(3) FORMAT {format}"
    with urlopen(cluster.url, rows.encode()) as response:
        data = response.read()
    insert = f"INSERT INTO {table} {'(id, plan)' if format == 'Native' else ''} FORMAT {format}"
    url = f"{cluster.url}/?{urlencode({'query': insert, 'date_time_input_format': 'best_effort'})}"
    assert cost(lambda _: urlopen(url, data).close())["engine"] == 1


def test_a_repeated_describe_needs_no_engine(cluster, cost):
    statement = f"DESCRIBE {created(cluster)}".encode()
    assert cost(lambda _: urlopen(cluster.url, statement).close())["engine"] == 0


@pytest.mark.parametrize("rows", [1, 200_000])
def test_a_part_of_few_bytes_is_mirrored_by_one_query(cluster, monkeypatch, rows):
    table = f"t{next(NUMBERS)}"
    cluster.sql(f"CREATE TABLE {table} (b Bool) ENGINE = MergeTree ORDER BY tuple()")
    cluster.sql(f"INSERT INTO {table} SELECT true FROM numbers({rows})")
    monkeypatch.delattr(ChildConnection, "load")
    assert cluster.sql(f"SELECT sum(b), max(_part_offset) FROM {table}") == [(rows, rows - 1)]


def test_clients_see_the_default_of_parallel_formatting(cluster):
    assert cluster.sql("SELECT getSetting('output_format_parallel_formatting')") == [(True,)]
