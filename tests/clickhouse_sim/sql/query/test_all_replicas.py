"""clusterAllReplicas never gives one server's rows of a joined table or dictionary to another."""

import pytest

from replica.api.errors import NotImplementedInModel
from tests.support.cli_cluster import CliCluster

ALL = "clusterAllReplicas(default, system.one)"


@pytest.fixture(scope="module")
def two():
    with CliCluster(2) as cluster:
        cluster.sql("""
            CREATE TABLE own ON CLUSTER default (k UInt8, s String) ENGINE = Join(ANY, LEFT, k);
            CREATE TABLE same ON CLUSTER default (k UInt8, s String, INDEX i s TYPE text(tokenizer = ngrams(2)))
                ENGINE = ReplicatedMergeTree ORDER BY k;
            CREATE TABLE merged ON CLUSTER default AS same ENGINE = Merge(default, '^same$');
            CREATE VIEW looked ON CLUSTER default AS SELECT joinGet('own', 's', toUInt8(0)) AS s;
            INSERT INTO same VALUES (0, 'abc');
            INSERT INTO own VALUES (0, 'mine')
        """)
        cluster.wait_until_synced()
        yield cluster


@pytest.mark.parametrize(
    ("query", "reason"),
    [
        (f"SELECT joinGet('own', 's', dummy) FROM {ALL}", "default.own differs"),
        (f"SELECT 1 FROM {ALL} AS a ANY LEFT JOIN own ON dummy = k", "default.own differs"),
        ("SELECT 1 FROM clusterAllReplicas(default, same) WHERE hasAllTokens(s, 'bc')", "hasAllTokens is not"),
    ],
    ids=range(3),
)
def test_what_would_differ_is_refused(two, query, reason):
    with pytest.raises(NotImplementedInModel, match=reason):
        two.sql(query)


def test_each_server_runs_the_subqueries_on_its_own_tables(two):
    assert two.sql(f"SELECT hostName() FROM {ALL} WHERE dummy IN (SELECT k FROM own)") == [("r1",)]
    assert two.sql(f"WITH c AS (SELECT k FROM own) SELECT hostName() FROM {ALL} AS a JOIN c ON dummy = k") == [
        ("r1",)
    ]
    macros = "(SELECT substitution AS name FROM system.macros WHERE macro = 'replica')"
    assert two.sql(f"SELECT hostName(), name FROM {ALL} AS a, {macros} AS b ORDER BY 1") == [
        ("r1", "r1"),
        ("r2", "r2"),
    ]


def test_equal_tables_global_clauses_and_views_work(two):
    for rest in (
        "WHERE dummy IN (SELECT k FROM same)",
        "WHERE dummy GLOBAL IN (SELECT k FROM own)",
        "AS a GLOBAL JOIN (SELECT k FROM own) AS b ON dummy = k",
    ):
        assert two.sql(f"SELECT count() FROM {ALL} {rest}") == [(2,)]
    looked = two.sql("SELECT hostName(), s FROM clusterAllReplicas(default, looked) ORDER BY ALL")
    assert looked == [("r1", "mine"), ("r2", "")]
    assert two.sql("SELECT _table FROM clusterAllReplicas(default, merged)") == [("same",)] * 2


@pytest.mark.slow
def test_each_server_reads_its_own_system_tables(two):
    two.sql("CREATE DATABASE only_second; CREATE TABLE only_second.t (k UInt8) ENGINE = Memory", "r2")
    own = "(SELECT 0 AS zero FROM system.databases WHERE name = 'only_second')"
    for rest in (
        f"WHERE dummy IN {own}",
        f"WHERE dummy IN (SELECT * FROM {own})",
        f"WHERE dummy IN (SELECT 7 UNION ALL {own})",
        f"AS a JOIN {own} AS b ON dummy = zero",
        f"AS a LEFT SEMI JOIN {own} AS b ON dummy = zero",
        "AS a, system.tables AS b WHERE b.database = 'only_second'",
    ):
        assert two.sql(f"SELECT hostName() FROM {ALL} {rest}") == [("r2",)], rest
    # A tool that lists tables finds those of a database that the initiator lacks.
    listing = """
        WITH c AS (SELECT database AS db, count() AS n FROM clusterAllReplicas(default, system.tables) GROUP BY 1)
        SELECT t.name, d.engine, count(DISTINCT _shard_num) > 1, any(n) > 0
        FROM clusterAllReplicas(default, system.tables) AS t
        JOIN system.databases AS d ON t.database = d.name LEFT JOIN c ON db = t.database
        WHERE t.name IN ('t', 'same') GROUP BY 1, 2 ORDER BY 1
    """
    assert two.sql(listing) == [("same", "Atomic", 1, 1), ("t", "Atomic", 0, 1)]


def test_a_scalar_subquery_is_evaluated_on_the_initiator(two):
    name = "(SELECT substitution FROM system.macros WHERE macro = 'replica')"
    assert two.sql(f"SELECT hostName(), {name} FROM {ALL} ORDER BY 1") == [("r1", "r1"), ("r2", "r1")]
