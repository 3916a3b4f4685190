"""An expression within the documented depth works everywhere, and a deeper one gets ClickHouse's error."""

from __future__ import annotations

import pytest

from clickhouse_sim.sql.statements.parse import parse_statements
from replica.api.errors import TooDeepAst
from replica.definition.sql_engine.syntax import MAX_LEVELS
from tests.support.sql_session import SqlSession

TABLE = "CREATE TABLE t (k UInt32, d DateTime, {}) ENGINE = ReplicatedMergeTree('/t', 'r1') {}"
PLACES = [
    TABLE.format("v UInt64 DEFAULT {0}", "ORDER BY k"),
    TABLE.format("v UInt64 MATERIALIZED {0}", "ORDER BY k"),
    TABLE.format("v UInt64 ALIAS {0}", "ORDER BY k"),
    TABLE.format("CONSTRAINT c CHECK {0}", "ORDER BY k"),
    TABLE.format("INDEX i {0} TYPE minmax", "ORDER BY k"),
    TABLE.format("PROJECTION p (SELECT {0} ORDER BY k)", "ORDER BY k"),
    TABLE.format("v UInt64", "ORDER BY {0}"),
    TABLE.format("v UInt64", "ORDER BY k PARTITION BY {0}"),
    TABLE.format("v UInt64", "ORDER BY k TTL d WHERE {0}"),
    "CREATE MATERIALIZED VIEW m TO t AS SELECT {0} AS k FROM u",
    "ALTER TABLE t ADD COLUMN w UInt64 DEFAULT {0}",
    "ALTER TABLE t UPDATE v = {0} WHERE 1",
    "DELETE FROM t WHERE {0}",
    "INSERT INTO t SELECT {0} FROM u",
    "SELECT {0} FROM t",
]


def chain(levels):
    return " + ".join(["k"] * (levels + 1))


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
def test_the_limit(place):
    assert parse_statements(place.format("abs(" * MAX_LEVELS + "k" + ")" * MAX_LEVELS))
    for levels in (MAX_LEVELS + 10, 400):
        with pytest.raises(TooDeepAst, match=f"at most {MAX_LEVELS} levels"):
            parse_statements(place.format(chain(levels)))


@pytest.mark.slow
async def test_the_deepest_expressions_work_before_and_after_a_restart(cluster):
    deepest = chain(MAX_LEVELS)
    sql = SqlSession((await cluster.start("r1")).server)
    await sql(
        TABLE.format(f"v UInt64 DEFAULT {deepest}, a UInt64 ALIAS {deepest}", f"ORDER BY k PARTITION BY {deepest}")
    )
    await sql(f"CREATE MATERIALIZED VIEW m ENGINE = MergeTree ORDER BY x AS SELECT {deepest} AS x FROM t")
    await sql("INSERT INTO t (k) VALUES (1)")
    await cluster.stop("r1")
    sql = SqlSession((await cluster.start("r1")).server)
    await cluster.writable()
    await sql("INSERT INTO t (k) VALUES (2)")
    assert await sql(f"SELECT v, _partition_id, {deepest} FROM t ORDER BY k") == "301\t301\t301\n602\t602\t602\n"
    assert await sql("SELECT a FROM t ORDER BY k") == "301\n602\n"
    assert await sql("SELECT x FROM m ORDER BY x") == "301\n602\n"
