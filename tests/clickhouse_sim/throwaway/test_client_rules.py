"""The fixture's `sql` has the rules of any client, so a test of a migration passes only if production would."""

from urllib.request import urlopen

import pytest

from clickhouse_sim.testing import ThrowawayCluster
from replica.api.errors import BadArguments, Readonly, SqlSyntaxError, UnknownDatabase, UnknownTable

EVENTS = "CREATE TABLE t {} (id UInt64) ENGINE = ReplicatedMergeTree ORDER BY id"
TOTALS = "CREATE TABLE n {} (n UInt64) ENGINE = ReplicatedSummingMergeTree('/n', '{{replica}}') ORDER BY tuple()"
VIEW = "CREATE MATERIALIZED VIEW v {} TO n AS SELECT count() AS n FROM t"
EVERYWHERE = "ON CLUSTER default"


def test_a_create_that_clickhouse_refuses_says_what_to_write(chsim_cluster):
    with pytest.raises(BadArguments, match="Add ON CLUSTER default"):
        chsim_cluster.sql(EVENTS.format(""))
    assert chsim_cluster.sql(EVENTS.format(EVERYWHERE)) == []
    assert chsim_cluster.sql("EXISTS t", "r3") == [(1,)]


@pytest.mark.parametrize(("clause", "total"), [("", 1), (EVERYWHERE, 2)])
def test_a_view_without_on_cluster_misses_the_inserts_of_other_replicas(chsim_cluster, clause, total):
    chsim_cluster.sql(f"{EVENTS.format(EVERYWHERE)}; {TOTALS.format(EVERYWHERE)}; {VIEW.format(clause)}")
    for number, name in enumerate(("r1", "r2")):
        urlopen(chsim_cluster.urls[name], f"INSERT INTO t VALUES ({number})".encode())
    chsim_cluster.wait_until_synced()
    assert chsim_cluster.sql("SELECT sum(n) FROM n") == [(total,)]


@pytest.mark.parametrize(
    ("ddl", "then", "replica", "missing"),
    [
        (TOTALS.format(""), "SELECT * FROM n", "r2", "default.n"),
        (TOTALS.format(""), "INSERT INTO n VALUES (1)", "r2", "default.n"),
        (TOTALS.format(""), f"ALTER TABLE n {EVERYWHERE} MODIFY COMMENT 'a'", "r1", "default.n"),
        ("CREATE DATABASE d", "SELECT * FROM d.m", "r2", "d"),
        ("CREATE DATABASE d", f"CREATE TABLE d.m {EVERYWHERE} (k UInt8) ENGINE = Memory", "r1", "d"),
    ],
)
def test_a_name_of_another_replica_is_shown_with_the_clause_to_add(chsim_cluster, ddl, then, replica, missing):
    with pytest.raises(UnknownTable) as typo:
        chsim_cluster.sql("SELECT * FROM typo")
    assert "ON CLUSTER" not in typo.value.message
    chsim_cluster.sql(ddl)
    with pytest.raises((UnknownTable, UnknownDatabase), match=f"r2 lacks {missing}.* which r1 has. .* ON CLUSTER"):
        chsim_cluster.sql(then, replica)


def test_values_and_settings_are_those_of_a_client(chsim_cluster):
    chsim_cluster.sql("CREATE TABLE m (k UInt8) ENGINE = Memory; INSERT INTO m VALUES (257)")
    assert chsim_cluster.sql("SELECT k, getSetting('async_insert') FROM m") == [(1, True)]
    with pytest.raises(Readonly):
        chsim_cluster.sql("SET readonly = 2; TRUNCATE m")


def test_a_script_with_a_syntax_error_runs_nothing(chsim_cluster):
    with pytest.raises(SqlSyntaxError, match="none was run"):
        chsim_cluster.sql("CREATE TABLE m (k UInt8) ENGINE = Memory; SELEC 1")
    assert chsim_cluster.sql("EXISTS m") == [(0,)]


def test_statements_are_logged_but_take_no_fault_that_is_meant_for_the_program(chsim_cluster):
    chsim_cluster.inject("timeout-exceeded", statement="SELECT 7")
    assert chsim_cluster.sql("SELECT 7") == [(7,)]
    assert chsim_cluster.sql("SELECT count() FROM system.query_log WHERE query = 'SELECT 7'") == [(2,)]
    assert chsim_cluster.pending_faults() == ["timeout-exceeded"]
    chsim_cluster.clear_faults()


def test_a_schema_needs_no_on_cluster(tmp_path):
    (tmp_path / "schema.sql").write_text(f"{EVENTS.format('')}; {TOTALS.format('')}; {VIEW.format('')}")
    with ThrowawayCluster(schema=tmp_path / "schema.sql") as cluster:
        assert cluster.sql("SHOW TABLES", "r3") == [("n",), ("t",), ("v",)]
