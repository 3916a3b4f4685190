"""`clickhouse_version` gives network clients every query and format default of that release."""

import json

import pytest

from clickhouse_sim.sql.statements.insert.insert import THROW_IF_ASYNC_VIEW_DEDUPLICATION
from replica.definition.metadata.settings import SETTINGS
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.rows import create_table
from tests.replica.definition.sql_engine.test_rows import VALUES
from tests.support.cli_cluster import CliCluster
from tests.support.http_cluster import HttpReplica

pytestmark = pytest.mark.slow

ALL_SETTINGS = "SELECT name, value FROM system.settings WHERE alias_for = '' FORMAT JSONCompactEachRow"


@pytest.fixture(scope="module")
def current():
    with CliCluster(1) as cluster:
        yield HttpReplica(cluster.url)


@pytest.fixture(scope="module", params=["24.8", "25.8"])
def release(request):
    return request.param


@pytest.fixture(scope="module")
def cluster(release):
    with CliCluster(1, clickhouse_version=release) as cluster:
        yield cluster


@pytest.fixture
def earlier(cluster):
    return HttpReplica(cluster.url)


def pairs(text):
    return dict(map(json.loads, text.splitlines()))


def defaults_in_history(kind, release):
    """Return the value that each setting had before its first change after the release."""
    version = "arrayMap(x -> toUInt32(x), splitByChar('.', {}))".format
    sql = f"""
        SELECT c.name, argMin(c.previous_value, {version("version")})
        FROM system.settings_changes ARRAY JOIN changes AS c
        WHERE type = '{kind}' AND {version("version")} > {version(f"'{release}'")}
        GROUP BY c.name HAVING countIf(c.previous_value != c.new_value) > 0"""
    with connect() as connection:
        return pairs(connection.query(sql, "JSONCompactEachRow").text)


def test_the_version_agrees_with_compatibility_and_with_the_history(release, earlier, current):
    shown = pairs(earlier.sql(ALL_SETTINGS))
    assert shown == pairs(current.sql(ALL_SETTINGS, compatibility=release))
    history = {name: value for name, value in defaults_in_history("Session", release).items() if name in shown}
    with connect() as connection:  # for the canonical spelling of each value
        connection.set(history)
        sql = "SELECT name, value FROM system.settings WHERE NOT is_obsolete AND name NOT LIKE 'backup%'"
        spelled = pairs(connection.query(sql, "JSONCompactEachRow").text)
    expected = {name: spelled[name] for name in history.keys() & spelled}
    assert len(expected) > 100
    assert {name: shown[name] for name in expected} == expected


def test_an_asynchronous_insert_cannot_ask_for_deduplication_in_views(release, earlier, current):
    assert defaults_in_history("Session", release)[THROW_IF_ASYNC_VIEW_DEDUPLICATION] == "1"
    both = {"async_insert": 1, "deduplicate_blocks_in_dependent_materialized_views": 1}
    table = earlier.create("k UInt64")
    assert earlier.outcome(f"INSERT INTO {table} VALUES (1)", **both) == (500, 344)
    earlier.sql(f"INSERT INTO {table} SELECT 2", **both)
    earlier.sql(f"INSERT INTO {table} VALUES (3)", **both, **{THROW_IF_ASYNC_VIEW_DEDUPLICATION: 0})
    assert earlier.sql(f"SELECT k FROM {table} ORDER BY k") == "2\n3"
    current.sql(f"INSERT INTO {current.create('k UInt64')} VALUES (1)", **both, compatibility=release)


def test_tables_get_the_defaults_of_the_history(release, earlier):
    created = earlier.sql(f"SHOW CREATE {earlier.create()}")
    changed = defaults_in_history("MergeTree", release).items()
    windows = [f"{name} = {value}" for name, value in changed if "deduplication_window" in name and name in SETTINGS]
    assert len(windows) == 2
    assert [each for each in windows if each not in created] == []


@pytest.mark.parametrize("rows", [1, 2000], ids=["small", "staged"])
def test_input_is_parsed_with_the_defaults_of_the_release(earlier, rows):
    table = earlier.create("k UInt64, t DateTime64(3)")
    insert = f"INSERT INTO {table} FORMAT JSONEachRow"
    earlier.sql(b'{"K": 7, "t": 1700000000123}\n' * rows, query=insert)
    assert earlier.sql(f"SELECT DISTINCT * FROM {table}") == "0\t2023-11-14 22:13:20.123"
    zoned = b'{"k": 1, "t": "2024-01-02T03:04:05+02:00"}\n' * rows
    assert earlier.outcome(zoned, query=insert) == (400, 27)
    earlier.sql(zoned, query=insert, date_time_input_format="best_effort")
    assert earlier.sql(f"SELECT DISTINCT t FROM {table} WHERE k = 1") == "2024-01-02 01:04:05.000"


def test_queries_views_and_our_own_statements_follow_the_release(earlier):
    source, target = earlier.create("k UInt64"), earlier.create("k UInt64, s String")
    select = "toTypeName(arrayCount(x -> x, [1]))"
    earlier.sql(f"CREATE MATERIALIZED VIEW {source}_view TO {target} AS SELECT k, {select} AS s FROM {source}")
    earlier.sql(f"INSERT INTO {source} VALUES (1)")
    earlier.sql(f"INSERT INTO {target} SELECT 2, {select}")
    assert earlier.sql(f"SELECT {select}, groupArray(s) FROM {target}") == "UInt32\t['UInt32','UInt32']"
    assert earlier.sql(f"CHECK TABLE {source}") == "1"
    assert earlier.outcome("CREATE TABLE times (t Time) ENGINE = MergeTree ORDER BY ()")[1] == 44


def test_responses_are_compressed_only_on_request(release, earlier, current):
    def encoding(server, **settings):
        response = server.request("SELECT 1", headers={"Accept-Encoding": "gzip"}, **settings)
        return response.headers.get("Content-Encoding")

    assert encoding(earlier) is encoding(current, compatibility=release) is None
    assert encoding(earlier, enable_http_compression=1) == encoding(current) == "gzip"


@pytest.mark.parametrize("version", ["", "26.11", "100.1"])
def test_compatibility_does_not_select_a_later_release(earlier, version):
    assert earlier.sql("SHOW SETTING date_time_input_format", compatibility=version) == "basic"


def test_compatibility_selects_an_earlier_release(earlier):
    assert earlier.sql("SHOW SETTING input_format_csv_detect_header", compatibility="22.8") == "0"


def test_every_type_is_stored_and_read_unchanged(release, cluster, earlier):
    """The release's defaults must not reach the formats in which we exchange rows with the engine."""
    columns = ", ".join(f"c{at} {name}" for at, name in enumerate(VALUES) if name != "IntervalDay")
    values = ", ".join(f"CAST({value} AS {name})" for name, value in VALUES.items() if name != "IntervalDay")
    cluster.sql(f"CREATE TABLE every_type ({columns}) ENGINE = MergeTree ORDER BY ()")
    with connect() as connection:
        create_table(connection, "every_type", columns)
        connection.query(f"INSERT INTO every_type SELECT {values}")
        connection.set({"compatibility": release})
        data, shown = (connection.query("SELECT * FROM every_type", each).data for each in ("RowBinary", "TSV"))
    earlier.sql(data, query="INSERT INTO every_type FORMAT RowBinary")
    earlier.sql("INSERT INTO every_type SELECT * FROM every_type")
    assert earlier.request("SELECT * FROM every_type").data == shown * 2
