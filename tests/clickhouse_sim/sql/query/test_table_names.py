"""A name that has several meanings in a query gives the same rows and column names as in the SQL engine itself."""

import pytest

from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.engine import SqlEngine
from tests.support.sql_session import SqlSession

SCHEMA = """
CREATE DATABASE p
CREATE DATABASE s
CREATE TABLE p.t (k Int8, v String, a Int8) ENGINE = ReplacingMergeTree ORDER BY k
CREATE TABLE s.t (k Int8, v String, b Int8) ENGINE = ReplacingMergeTree ORDER BY k
CREATE TABLE p.u (k Int8, v String) ENGINE = MergeTree ORDER BY k
CREATE TABLE p.keys (k Int8) ENGINE = MergeTree ORDER BY k
CREATE TABLE s.keys (k Int8) ENGINE = MergeTree ORDER BY k
CREATE TABLE p.numbers (number UInt64) ENGINE = MergeTree ORDER BY number
CREATE VIEW p.w AS SELECT k, v FROM p.t
CREATE VIEW s.w AS SELECT k, v FROM s.t
CREATE VIEW s.u AS SELECT t.k AS k, s.t.v AS v FROM s.t
INSERT INTO p.t VALUES (1, 'p1', 1), (2, 'p2', 2)
INSERT INTO s.t VALUES (2, 's2', 3), (3, 's3', 4)
INSERT INTO p.u VALUES (2, 'u2'), (4, 'u4')
INSERT INTO p.keys VALUES (1), (2)
INSERT INTO s.keys VALUES (2), (3)
INSERT INTO p.numbers VALUES (7)
USE p
"""
QUERIES = """
SELECT w.v, p.w.k FROM p.w JOIN s.w USING k
SELECT k FROM p.t WHERE EXISTS (SELECT 1 FROM s.t AS x WHERE t.k = 3)
SELECT * FROM p.t JOIN s.t ON p.t.k = s.t.k
SELECT * FROM t JOIN s.t USING k
SELECT s.t.v, p.t.v, b, s.t.k + 1 FROM p.t JOIN s.t USING k
SELECT count() FROM p.t, s.t WHERE p.t.k = s.t.k
SELECT s.t.k FROM s.t LEFT ANTI JOIN p.t ON p.t.k = s.t.k
SELECT k FROM s.t WHERE NOT EXISTS (SELECT 1 FROM p.t WHERE p.t.k = s.t.k)
SELECT k FROM p.t WHERE EXISTS (SELECT 1 FROM s.t WHERE t.k = p.t.k)
SELECT t.v, s.t.v FROM p.t JOIN s.t USING k
SELECT t.v, p.t.v FROM s.t JOIN p.t USING k
SELECT t.b FROM p.t JOIN s.t USING k
SELECT s.t.* FROM p.t JOIN s.t USING k
SELECT p.t.* EXCEPT k, s.t.COLUMNS('b') FROM p.t JOIN s.t USING k
SELECT t.v, p.t.v FROM p.t JOIN s.t AS t USING k
SELECT p.t.v, x.v, s.t.v FROM p.t AS x JOIN s.t AS y USING k
SELECT p.t.v FROM s.t WHERE k IN (SELECT k FROM p.t)
SELECT t.v, (SELECT max(t.v) FROM s.t) AS m FROM p.t ORDER BY k
SELECT a, b FROM p.t FINAL JOIN s.t USING k
SELECT a, b FROM p.t JOIN s.t FINAL USING k
SELECT p.t.v FROM p.t FINAL WHERE k IN (SELECT p.t.k + 1 FROM p.t)
SELECT * FROM u JOIN t USING k WHERE k IN (SELECT k FROM t FINAL)
SELECT p.t.v FROM p.t UNION ALL SELECT s.t.v FROM s.t WHERE 0
SELECT k FROM s.keys WHERE k IN p.keys
SELECT k AS keys FROM s.t WHERE k IN p.keys
WITH t AS (SELECT 2 AS k, 'with' AS v) SELECT p.t.v, t.v FROM t JOIN p.t USING k
SELECT t.v, p.t.v FROM (SELECT 2 AS k, 'sub' AS v) AS t JOIN p.t USING k
SELECT t.v, p.t.v FROM u AS t JOIN p.t USING k
SELECT p.w.v, s.w.v FROM p.w JOIN s.w USING k
SELECT * FROM p.w JOIN s.w USING k
SELECT w.v FROM s.w JOIN p.w USING k
SELECT k FROM s.w WHERE NOT EXISTS (SELECT 1 FROM p.w WHERE p.w.k = s.w.k)
SELECT p.u.v, s.u.v FROM p.u JOIN s.u USING k
SELECT w.v, t.v FROM s.w JOIN t USING k
SELECT w.v, t.v FROM t JOIN s.w USING k
SELECT p.w.v FROM p.w AS x ORDER BY k
SELECT s.t.v FROM p.t JOIN s.t USING k SETTINGS final = 1
SELECT t.v FROM p.t AS x ORDER BY k
SELECT t.v, w.v FROM u AS t JOIN s.w USING k
SELECT t.v FROM s.w AS t ORDER BY k
SELECT v FROM u AS t WHERE k IN (SELECT k FROM s.w)
SELECT v FROM t WHERE k IN (SELECT k FROM s.w)
SELECT x.v FROM t AS x FINAL WHERE k IN (SELECT t.k - 1 FROM t)
WITH t AS (SELECT 9 AS k, 'with' AS v) SELECT v FROM s.w UNION ALL SELECT v FROM t WHERE 0
WITH u AS (SELECT * FROM s.w) SELECT u.v, t.v FROM u JOIN t USING k
SELECT p.numbers.number, system.one.dummy FROM p.numbers, system.one
SELECT system.numbers.number FROM system.numbers WHERE number IN (SELECT p.numbers.number FROM p.numbers) LIMIT 1
"""


async def outcome(run, query):
    try:
        return await run(query)
    except ClickHouseError as error:
        return error.name


@pytest.fixture
async def sql(cluster):
    sql = SqlSession((await cluster.start("r1")).server)
    for statement in SCHEMA.strip().splitlines():
        await sql(statement)
    return sql


@pytest.mark.slow
async def test_names_resolve_as_in_the_engine(sql):
    engine = SqlEngine()
    try:
        with engine.connect() as reference:

            async def directly(query):
                return reference.query(query, "TSVWithNames").text

            for statement in SCHEMA.strip().splitlines():
                reference.query(statement)
            queries = QUERIES.strip().splitlines()
            expected = {each: await outcome(directly, each) for each in queries}
    finally:
        engine.stop()
    assert sum(each.isupper() for each in expected.values()) == 2, "only two of the queries are invalid"
    assert {each: await outcome(sql, f"{each} FORMAT TSVWithNames") for each in queries} == expected


async def test_an_insert_of_missing_rows_compares_the_two_tables(sql):
    await sql("INSERT INTO p.t SELECT * FROM s.t WHERE NOT EXISTS (SELECT 1 FROM p.t WHERE p.t.k = s.t.k)")
    assert await sql("SELECT v FROM p.t ORDER BY k") == "p1\np2\ns3\n"
