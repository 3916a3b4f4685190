"""What connectors ask of a server before they move data gives the same results and errors as in chdb."""

import pytest

from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.engine import SqlEngine
from tests.support.sql_session import SqlSession

pytestmark = pytest.mark.chdb

PATCHED = "ORDER BY k SETTINGS enable_block_number_column = 1, enable_block_offset_column = 1"
DELETE = "DELETE FROM {} WHERE k = {} SETTINGS lightweight_delete_mode = 'lightweight_update{}'".format
SCRIPTS = {
    "subcolumns": """
        CREATE TABLE t (k Date, a Nullable(UInt8), s String DEFAULT 'a' TTL k + 1, z Nullable(UInt8) ALIAS a, \
            b Array(Tuple(x Nullable(String), y Map(String, UInt8))) COMMENT 'c' CODEC(ZSTD), n Nested(p UInt8), \
            v Variant(UInt8, String), j JSON(i UInt8), l LowCardinality(Nullable(String))) ORDER BY k
        SET describe_include_subcolumns = 1
        DESCRIBE TABLE t
        DESCRIBE (SELECT a, (1, [2]) FROM t)
        DESCRIBE (SELECT a, a FROM t)
        DESCRIBE numbers(1)
    """,
    "projections": """
        CREATE TABLE t (k UInt8, s String, PROJECTION a (SELECT s ORDER BY s, k + 1), PROJECTION b (SELECT count()), \
            PROJECTION c (SELECT k % 2 AS j, s, sum(k) GROUP BY j, s), PROJECTION d INDEX s TYPE basic, \
            PROJECTION e (SELECT * ORDER BY s) WITH SETTINGS (index_granularity = 2)) ORDER BY k
        ALTER TABLE t DROP PROJECTION b
        ALTER TABLE t ADD PROJECTION f (SELECT max(k))
        SELECT * FROM system.projections WHERE database = currentDatabase()
        SELECT name, metadata_path != '' FROM system.tables WHERE database = currentDatabase()
    """,
    "grants": """
        CHECK GRANT SHOW TABLES ON *.*
        CHECK GRANT SELECT(k), INSERT ON missing.t
        CHECK GRANT NOTHING ON *.*
    """,
    "delete_modes": f"""
        CREATE TABLE t ORDER BY k AS SELECT number AS k FROM numbers(4)
        CREATE TABLE patched {PATCHED} AS SELECT * FROM t
        CREATE TABLE summed ENGINE = SummingMergeTree {PATCHED} AS SELECT k, 1 AS v FROM t
        {DELETE("t", 0, "")}
        {DELETE("t", 1, "_force")}
        {DELETE("summed", 1, "_force")}
        {DELETE("patched", 0, "_force")}, enable_lightweight_update = 0
        {DELETE("patched", 1, "_force")}, lightweight_deletes_sync = 0
        SELECT (SELECT sum(k + 10) FROM t), (SELECT sum(k + 10) FROM patched), (SELECT count() FROM summed)
    """,
    "dropped_target": """
        CREATE TABLE t (k UInt8) ORDER BY k
        CREATE TABLE middle AS t
        CREATE TABLE gone AS t
        CREATE MATERIALIZED VIEW first TO middle AS SELECT k FROM t
        CREATE MATERIALIZED VIEW second TO gone AS SELECT k FROM middle
        DROP TABLE gone
        INSERT INTO t VALUES (1)
        SET ignore_materialized_views_with_dropped_target_table = 1
        INSERT INTO t VALUES (2)
        INSERT INTO t SELECT 3
        INSERT INTO second VALUES (4)
        SELECT (SELECT sum(k) FROM t), (SELECT sum(k) FROM middle)
    """,
}


@pytest.fixture(scope="module")
def engine():
    own = SqlEngine()  # not the one that holds the mirror
    yield own
    own.stop()


async def outcome(run, statement):
    try:
        return await run(statement)
    except ClickHouseError as error:
        return error.name


@pytest.mark.parametrize("name", SCRIPTS)
async def test_a_script(cluster, engine, name):
    ours = SqlSession((await cluster.start("r1")).server)
    with engine.connect() as reference:

        async def theirs(statement):
            return reference.query(statement, "TSV").text

        for statement in (f"CREATE DATABASE {name}", f"USE {name}", *SCRIPTS[name].strip().splitlines()):
            assert await outcome(ours, statement) == await outcome(theirs, statement), statement
