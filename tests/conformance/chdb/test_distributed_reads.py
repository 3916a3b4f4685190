"""A SELECT over two shards gives what ClickHouse's Distributed engine gives.

In chdb, both shards are the engine itself. Each sees its own rows through a view that filters by shardNum().
"""

import json
import socket
import subprocess
import sys
import urllib.error
import urllib.request

import pytest

from tests.support.cli_cluster import CliCluster

pytestmark = pytest.mark.chdb

ROWS = "(1, 1, 10), (1, 2, 20), (2, 2, 21), (2, 3, 30), (2, 7, 5)"
TABLES = [
    "CREATE TABLE raw (s UInt8, k UInt8, v UInt8) ENGINE = Memory",
    "CREATE TABLE everywhere (k UInt8, name String) ENGINE = Memory",
    "CREATE VIEW t AS SELECT k, v FROM raw WHERE s = {shard}",
    "CREATE TABLE d (k UInt8, v UInt8) ENGINE = Distributed(two, default, t, k)",
    "CREATE TABLE wide (k UInt64, v UInt8, w UInt16 ALIAS v * 2) ENGINE = Distributed(two, default, t, k)",
    "CREATE TABLE m (k UInt8, v UInt8) ENGINE = Merge(default, '^d$')",
    "CREATE VIEW over_d AS SELECT k, sum(v) AS total FROM d GROUP BY k",
    f"INSERT INTO raw VALUES {ROWS}",
    "INSERT INTO everywhere VALUES (2, 'two'), (3, 'three')",
]
NEXT = "SELECT * FROM d WHERE k + 1 IN"
QUERIES = f"""
SELECT count() FROM d
SELECT _shard_num, * FROM d
SELECT shardNum(), shardCount(), count(), currentUser() != 'x' AS own FROM d GROUP BY ALL
SELECT _database, _table FROM d
SELECT k, uniqExact(v), avg(v) FROM d GROUP BY k
SELECT * FROM wide
SELECT k, toTypeName(v) FROM wide
SELECT * FROM m WHERE k > 1
SELECT * FROM over_d
SELECT _shard_num, k FROM cluster(two, default.t)
{NEXT} (SELECT k FROM t)
SELECT * FROM d WHERE k + 1 NOT IN (SELECT k FROM t)
SELECT * FROM d WHERE (k + 1, v + 10) IN t
SELECT * FROM d WHERE k IN (1, 3) AND k IN [1]
SELECT * FROM d WHERE k + 1 GLOBAL IN (SELECT k FROM d)
{NEXT} (SELECT k FROM d)
{NEXT} (SELECT k FROM d) SETTINGS distributed_product_mode = 'local'
{NEXT} (SELECT k FROM d) SETTINGS distributed_product_mode = 'allow'
{NEXT} (SELECT k FROM d) SETTINGS distributed_product_mode = 'global'
{NEXT} (SELECT k FROM d) SETTINGS prefer_global_in_and_join = 1
{NEXT} (SELECT k FROM t WHERE k GLOBAL IN (SELECT k FROM d))
{NEXT} (SELECT k FROM t WHERE k <= (SELECT max(k) FROM d))
{NEXT} (SELECT k FROM cluster(two, default.t))
{NEXT} (SELECT shardNum() + 1)
WITH 1 AS step, c AS (SELECT k - step FROM t) SELECT * FROM d WHERE k IN c
WITH c AS (SELECT * FROM d WHERE k + 1 IN (SELECT k FROM t)) SELECT * FROM c
WITH (SELECT groupArray(k) FROM everywhere) AS ks SELECT * FROM d WHERE has(ks, k)
WITH (SELECT k FROM t WHERE v > 20) AS ks SELECT * FROM d WHERE k IN ks
SELECT k, k IN (SELECT k FROM t WHERE v > 20) FROM d
SELECT sum(k IN (SELECT k FROM t WHERE v > 20)), count() FROM d
SELECT k IN (SELECT k FROM t WHERE v > 20) AS has, count() FROM d GROUP BY has
SELECT k FROM d WHERE (k IN (SELECT k FROM t WHERE v > 20)) + 1 IN (SELECT k FROM t)
SELECT k FROM d GROUP BY k HAVING k IN (SELECT k FROM everywhere)
SELECT k FROM d GROUP BY k HAVING k IN (SELECT k FROM d)
SELECT k, (SELECT count() FROM d) AS n FROM d
SELECT k FROM d WHERE EXISTS (SELECT 1 FROM d WHERE v = 30)
SELECT * FROM everywhere WHERE k + 4 IN (SELECT k FROM d)
SELECT * FROM (SELECT * FROM d) WHERE k + 1 IN (SELECT k FROM d)
SELECT * FROM d AS a JOIN t AS b USING k
SELECT * FROM d AS a LEFT JOIN t AS b ON a.k + 1 = b.k
SELECT d.k, t.v FROM d LEFT JOIN t ON d.k + 1 = t.k SETTINGS join_use_nulls = 1
SELECT * FROM d AS a ANY INNER JOIN everywhere AS b USING k
SELECT * FROM d AS a LEFT ANTI JOIN t AS b ON a.k + 1 = b.k
SELECT * FROM d AS a ASOF JOIN (SELECT 1 AS one, k, v FROM t) AS b ON a.k > b.k AND a.v = b.v + 10
SELECT * FROM d AS a, t AS b WHERE a.k < b.k
SELECT * FROM d AS a JOIN t AS b USING k JOIN everywhere AS c USING k
SELECT a.*, c.name FROM d AS a JOIN t AS b ON a.k = b.k LEFT JOIN everywhere AS c ON c.k = b.k
WITH c AS (SELECT k, max(v) AS most FROM t GROUP BY k) SELECT k, c.most FROM d JOIN c USING k
SELECT * FROM d AS a JOIN d AS b USING k
SELECT * FROM d AS a JOIN d AS b USING k SETTINGS distributed_product_mode = 'local'
SELECT * FROM d AS a JOIN d AS b USING k SETTINGS distributed_product_mode = 'allow'
SELECT * FROM d AS a GLOBAL JOIN d AS b USING k
SELECT * FROM d AS a JOIN numbers(3) AS b ON a.k = b.number
SELECT * FROM everywhere AS a JOIN d AS b USING k
SELECT k, x FROM d ARRAY JOIN [1, 2] AS x WHERE k + x IN (SELECT k FROM t)
SELECT k FROM d UNION ALL SELECT k FROM d WHERE k + 1 IN (SELECT k FROM t)
""".strip().splitlines()

ORACLE = """
import json, sys
from chdb import session
own, results = session.Session(f":memory:?config-file={sys.argv[1]}"), []
for sql in json.load(sys.stdin):
    try:
        results.append(str(own.query(sql, "TSVWithNamesAndTypes")))
    except RuntimeError as error:
        results.append(str(error))
print(json.dumps(results))
"""


def comparable(text):
    if text.startswith("Code:"):
        return text.partition(".")[0]
    lines = text.splitlines()
    return lines[:2], sorted(lines[2:])


@pytest.fixture(scope="module")
def configuration(tmp_path_factory):
    path = tmp_path_factory.mktemp("reads") / "config.xml"
    with socket.create_server(("127.0.0.1", 0)) as own:  # the engine takes this address for its own
        port = own.getsockname()[1]
        shards = f"<node><host>127.0.0.1</host><port>{port}</port></node>" * 2
        path.write_text(
            f"<clickhouse><tcp_port>{port}</tcp_port><remote_servers><two>{shards}</two></remote_servers></clickhouse>"
        )
        yield path


@pytest.fixture(scope="module")
def expected(configuration):
    statements = [each.format(shard="shardNum()") for each in TABLES] + QUERIES
    command = [sys.executable, "-c", ORACLE, str(configuration)]
    done = subprocess.run(
        command,
        input=json.dumps(statements),
        capture_output=True,
        text=True,
        check=True,
        cwd=configuration.parent,
        timeout=100,
    )
    results = json.loads(done.stdout)
    assert not any(results[: len(TABLES)])
    return dict(zip(statements, results, strict=True))


@pytest.fixture(scope="module")
def shards():
    with CliCluster(1, shards=2, clusters=["two"]) as cluster:
        for number in (1, 2):
            cluster.sql(";".join(each.format(shard=number) for each in TABLES), f"r{number}")
        yield cluster


@pytest.mark.parametrize("query", QUERIES)
def test_a_query_gives_the_same_result(query, expected, shards):
    request = urllib.request.Request(f"{shards.url}/?default_format=TSVWithNamesAndTypes", query.encode())
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
            text = response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            text = error.read().decode()
    assert comparable(text) == comparable(expected[query]), text
