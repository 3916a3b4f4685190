"""`chsim check` compares the definitions, names and clusters of ClickHouse 26.11 servers."""

import pytest

from tests.support.clickhouse_26 import replicas, require_reference
from tests.support.inspected import records

pytestmark = pytest.mark.slow

COLUMNS = """(
    k UInt64 COMMENT 'a, b' CODEC(Delta, ZSTD), e Enum8('a,(' = 1), n Nested(a Int8), d Date DEFAULT today(),
    INDEX i k TYPE minmax, CONSTRAINT c CHECK k >= 0, PROJECTION p (SELECT k ORDER BY k)
)"""


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    require_reference()
    with replicas(tmp_path_factory.mktemp("compared")) as running:
        yield running


def check(server, *table):
    return records("check", *table, "--clickhouse", f"http://127.0.0.1:{server.http_port}", "--stuck-after", 0)


def test_definitions_that_differ(servers):
    r1, r2 = servers
    for server, key in zip(servers, ("k", "(k)"), strict=True):
        server.query(f"CREATE TABLE t {COLUMNS} ENGINE = ReplicatedMergeTree('/t', '{{replica}}') ORDER BY {key}")
        server.query(f"CREATE TABLE d AS t ENGINE = Distributed(default, default, t, k) COMMENT '{key}'")
        server.query("CREATE TABLE source (k UInt64) ENGINE = Null")
        server.query("CREATE MATERIALIZED VIEW v TO t AS SELECT k FROM source")
    assert check(r1) == []
    r2.query("ALTER TABLE d ADD COLUMN x Int8")
    r2.query("ALTER TABLE v MODIFY QUERY SELECT k + 1 AS k FROM source")
    found = [(each["kind"], each["table"]) for each in check(r1)]
    assert sorted(found) == [
        ("definitions-differ", "default.d"),
        ("definitions-differ", "default.v"),
        ("local-table-differs", "default.d"),
    ]
    for server in servers:
        server.query("DROP TABLE d, v")


@pytest.mark.parametrize("side", [0, 1])
def test_an_exchange_on_one_server(servers, side):
    names = f"live{side}", f"next{side}"
    for rows, name in enumerate(names, 1):
        for server in servers:
            server.query(
                f"CREATE TABLE {name} (k UInt64) ENGINE = ReplicatedMergeTree('/{name}', '{{replica}}') ORDER BY k"
            )
        servers[0].query(f"INSERT INTO {name} SELECT * FROM numbers({rows})")
        servers[1].query(f"SYSTEM SYNC REPLICA {name}")
    servers[0].query(f"EXCHANGE TABLES {' AND '.join(names)}")
    (found,) = check(servers[0])
    assert (found["kind"], found["steps"]) == ("table-names-differ", [])
    assert {each["kind"] for each in check(servers[0], names[0])} == {"table-names-differ"}
    (choice,) = (each for each in found["alternatives"] if f"on r{side + 1} are" in each["condition"])
    for step in choice["steps"]:
        servers[int(step["replica"][1]) - 1].query(step["value"])
    assert [int(server.query(f"SELECT count() FROM {names[0]}")) for server in servers] == [2 - side] * 2
    assert check(servers[0]) == []


def test_a_table_is_selected_by_its_new_name_although_the_znodes_keep_the_old_one(servers):
    for server in servers:
        server.query("CREATE TABLE old (k UInt64) ENGINE = ReplicatedMergeTree('/renamed', '{replica}') ORDER BY k")
        server.query("RENAME TABLE old TO new")
    servers[1].query("SYSTEM STOP FETCHES new")
    servers[0].query("INSERT INTO new SETTINGS async_insert = 0 VALUES (1)")
    assert {each["zookeeper_path"] for each in check(servers[0], "new")} == {"/renamed"}
    for server in servers:
        server.query("DROP TABLE new SYNC")
