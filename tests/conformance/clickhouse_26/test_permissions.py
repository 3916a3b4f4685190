"""`readonly` and `allow_ddl` refuse the same statements as on ClickHouse 26.11, with the same codes."""

from itertools import count
from typing import get_args
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import urlopen

import pytest

from clickhouse_sim.sql.session.context import CLICKHOUSE, Context
from clickhouse_sim.sql.statements.parse import Statement, parse_script
from clickhouse_sim.testing import ThrowawayCluster
from replica.api.commands import FaultCommand, Question
from tests.support.clickhouse_26 import replicas, require_reference

pytestmark = pytest.mark.slow

READONLY, QUERY_IS_PROHIBITED, ACCESS_DENIED = 164, 392, 497
RESTRICTIONS = ("readonly = 1", "readonly = 2", "allow_ddl = 0")
ALL_RIGHTS = "<users><default><named_collection_control>1</named_collection_control></default></users>"
SETUP = """
CREATE DATABASE d
CREATE TABLE d.t (k UInt8, v UInt8) ENGINE = ReplicatedMergeTree('/t', 'r1') PARTITION BY k ORDER BY k
CREATE TABLE d.u (k UInt8, v UInt8) ENGINE = MergeTree PARTITION BY k ORDER BY k
CREATE TABLE d.far AS d.u ENGINE = Distributed(default, d, u)
CREATE VIEW d.v AS SELECT k FROM d.t
CREATE MATERIALIZED VIEW d.mv TO d.u AS SELECT k, v FROM d.t
CREATE MATERIALIZED VIEW d.fresh REFRESH EVERY 1 YEAR APPEND TO d.u EMPTY AS SELECT k, v FROM d.t
CREATE DICTIONARY d.dict (k UInt64) PRIMARY KEY k SOURCE(NULL()) LAYOUT(FLAT()) LIFETIME(0)
CREATE TABLE d.detached (k UInt8) ENGINE = MergeTree ORDER BY k
DETACH TABLE d.detached
CREATE FUNCTION f AS x -> x
CREATE DATABASE logged ENGINE = Replicated('/logged', '1', 'r1')
CREATE TABLE d.stuck ENGINE = MergeTree ORDER BY k AS SELECT 1 AS k
SYSTEM STOP MERGES d.stuck
ALTER TABLE d.stuck DELETE WHERE k
"""
# None of those that are allowed changes what a later one does. Each runs in a session with the temporary table tmp.
STATEMENTS = """
SELECT * FROM d.t
SELECT * FROM numbers(1)
SELECT * FROM tmp
SELECT * FROM d.far
SELECT dictHas('d.dict', 1)
EXPLAIN SELECT 1
SHOW TABLES FROM d
SHOW DATABASES
SHOW COLUMNS FROM d.t
SHOW CREATE TABLE d.t
SHOW PROCESSLIST
SHOW GRANTS
DESCRIBE d.t
DESCRIBE (SELECT 1)
EXISTS d.t
CHECK TABLE d.t
CHECK GRANT SELECT ON d.t
USE d
SET max_threads = 3
SET readonly = 0
SET readonly = 1
SET readonly = 2
SET allow_ddl = 0
SET allow_ddl = 1
SET readonly = DEFAULT
SET allow_ddl = DEFAULT
SELECT 1 SETTINGS readonly = 0
SELECT 1 SETTINGS allow_ddl = 1
INSERT INTO d.t VALUES (1, 1)
INSERT INTO d.t SELECT 2, 2
INSERT INTO d.t FORMAT CSV 4,4
INSERT INTO d.t SETTINGS readonly = 0 VALUES (3, 3)
INSERT INTO tmp VALUES (1)
OPTIMIZE TABLE d.t
ALTER TABLE d.t ADD COLUMN w UInt8
ALTER TABLE d.t MODIFY COMMENT 'a'
ALTER TABLE d.t MODIFY SETTING parts_to_throw_insert = 500
ALTER TABLE d.t UPDATE v = 1 WHERE 0
ALTER TABLE d.t DELETE WHERE 0
ALTER TABLE d.t DROP PARTITION 9
ALTER TABLE d.t DROP PART '9_0_0_0'
ALTER TABLE d.t MOVE PART '9_0_0_0' TO SHARD '/other'
ALTER TABLE d.t DETACH PARTITION 9
ALTER TABLE d.t ATTACH PARTITION 9
ALTER TABLE d.t ATTACH PARTITION 9 FROM d.u
ALTER TABLE d.t REPLACE PARTITION 9 FROM d.u
ALTER TABLE d.u MOVE PARTITION 9 TO TABLE d.t
ALTER TABLE d.t FETCH PARTITION 9 FROM '/t'
ALTER TABLE d.t FORGET PARTITION 9
ALTER TABLE d.t DROP DETACHED PARTITION 9
ALTER TABLE d.mv MODIFY QUERY SELECT k, v FROM d.t WHERE k
ALTER TABLE d.fresh MODIFY REFRESH EVERY 2 YEAR APPEND
ALTER TABLE tmp DELETE WHERE 0
DELETE FROM d.t WHERE 0
UPDATE d.t SET v = 1 WHERE 0
CREATE INDEX i ON d.t (v) TYPE minmax
DROP INDEX i ON d.t
TRUNCATE TABLE d.u
TRUNCATE TABLE tmp
KILL QUERY WHERE 0
KILL PART_MOVE_TO_SHARD WHERE 0
KILL MUTATION WHERE 0
KILL MUTATION WHERE table = 'stuck'
KILL MUTATION WHERE table = 'stuck' TEST
SYSTEM SYNC REPLICA d.t
SYSTEM RESTART REPLICA d.t
SYSTEM RESTART REPLICAS
SYSTEM RESTORE REPLICA d.t
SYSTEM DROP REPLICA 'r9' FROM TABLE d.t
SYSTEM SYNC DATABASE REPLICA logged
SYSTEM DROP DATABASE REPLICA '1|r9' FROM DATABASE logged
SYSTEM RESTORE DATABASE REPLICA logged
SYSTEM START VIEWS
SYSTEM START DISTRIBUTED SENDS
SYSTEM RELOAD DICTIONARIES
SYSTEM DROP REPLICA 'r9'
SYSTEM STOP MERGES d.t
SYSTEM START MERGES d.t
SYSTEM START FETCHES
SYSTEM START FETCHES d.t
SYSTEM START REPLICATION QUEUES d.t
SYSTEM START DISTRIBUTED SENDS d.far
SYSTEM FLUSH DISTRIBUTED d.far
SYSTEM FLUSH ASYNC INSERT QUEUE
SYSTEM FLUSH LOGS
SYSTEM DROP MARK CACHE
SYSTEM RELOAD DICTIONARY d.dict
SYSTEM REFRESH VIEW d.fresh
SYSTEM WAIT VIEW d.fresh
CREATE DATABASE e
CREATE DATABASE e ENGINE = Replicated('/e', '1', 'r1')
CREATE DATABASE e ENGINE = PostgreSQL('127.0.0.1:1', 'db', 'user', 'password')
CREATE TABLE d.n (k UInt8) ENGINE = MergeTree ORDER BY k
CREATE TABLE d.n (k UInt8) ENGINE = Null
CREATE TABLE d.n (k UInt8) ENGINE = Set
CREATE TABLE d.n (k UInt8) ENGINE = Distributed(default, d, u)
CREATE TABLE d.n ENGINE = Alias(d, u)
CREATE MATERIALIZED VIEW d.n REFRESH EVERY 1 YEAR APPEND TO d.u AS SELECT k FROM d.t
CREATE TABLE d.n (k UInt8) ENGINE = Memory
CREATE TABLE d.n ENGINE = Memory AS SELECT 1
CREATE TABLE IF NOT EXISTS d.u (k UInt8) ENGINE = Memory
CREATE TEMPORARY TABLE tmp2 (k UInt8)
CREATE TEMPORARY TABLE tmp2 AS SELECT 1
CREATE VIEW d.n AS SELECT 1
CREATE MATERIALIZED VIEW d.n TO d.u AS SELECT k FROM d.t
CREATE DICTIONARY d.n (k UInt64) PRIMARY KEY k SOURCE(NULL()) LAYOUT(FLAT()) LIFETIME(0)
CREATE FUNCTION g AS x -> x
DROP FUNCTION f
CREATE USER bob
CREATE ROLE reader
GRANT SELECT ON d.t TO default
DROP USER IF EXISTS bob
CREATE NAMED COLLECTION c AS a = 1
CREATE WORKLOAD w
RENAME TABLE d.u TO d.n
EXCHANGE TABLES d.u AND d.t
DETACH TABLE d.u
ATTACH TABLE d.detached
DROP TABLE tmp
DROP TEMPORARY TABLE tmp
DROP TABLE IF EXISTS d.missing
DROP TABLE d.u
DROP VIEW d.v
DROP DICTIONARY d.dict
DROP DATABASE IF EXISTS missing
DROP DATABASE d
ALTER USER bob HOST LOCAL
CREATE RESOURCE r (READ ANY DISK)
"""
_SESSIONS = count()


def code_of(url, sql, session=""):
    try:
        urlopen(f"{url}/?{urlencode({'session_id': session} if session else {})}", sql.encode()).read()
    except HTTPError as error:
        return int(error.headers["X-ClickHouse-Exception-Code"])
    return 0


def refusal(url, restriction, sql):
    """Return the code with which the restriction refuses the statement, or 0 if it ends in any other way."""
    session = f"s{next(_SESSIONS)}"
    for step in ("CREATE TEMPORARY TABLE tmp (k UInt8)", "SET receive_timeout = 1", f"SET {restriction}"):
        assert code_of(url, step, session) == 0
    code = code_of(url, sql, session)
    return code if code in (READONLY, QUERY_IS_PROHIBITED, ACCESS_DENIED) else 0


@pytest.fixture(scope="module")
def urls(tmp_path_factory):
    require_reference()
    with (
        replicas(tmp_path_factory.mktemp("permissions"), count=1, users=ALL_RIGHTS) as (reference,),
        ThrowawayCluster(1) as model,
    ):
        both = (f"http://127.0.0.1:{reference.http_port}", model.url)
        for url in both:
            for statement in SETUP.strip().splitlines():
                assert code_of(url, statement) == 0, statement
        yield both


@pytest.mark.parametrize("restriction", RESTRICTIONS)
def test_the_same_statements_are_refused(urls, restriction):
    reference, model = (
        {sql: refusal(url, restriction, sql) for sql in STATEMENTS.strip().splitlines()} for url in urls
    )
    assert model == reference


def test_a_get_request_is_refused_as_under_readonly_2(urls):
    def code(url, sql):
        try:
            urlopen(f"{url}/?{urlencode({'query': sql})}").read()
        except HTTPError as error:
            return int(error.headers["X-ClickHouse-Exception-Code"])
        return 0

    statements = ("CREATE TEMPORARY TABLE tmp (k UInt8)", "SYSTEM FLUSH LOGS", "TRUNCATE d.u", "SET max_threads = 3")
    reference, model = ([code(url, sql) for sql in statements] for url in urls)
    assert model == reference == [0, READONLY, READONLY, 0]


@pytest.mark.parametrize("sql", ["KILL QUERY {} WHERE 0", "SYSTEM STOP MERGES {}", "DROP TABLE IF EXISTS missing {}"])
def test_on_cluster_needs_its_privilege_whichever_tables_exist(urls, sql):
    """The reference has no DDL queue. The rule is in executeDDLQueryOnCluster.cpp."""
    assert refusal(urls[1], "readonly = 2", sql.format("ON CLUSTER default")) == READONLY


def test_every_kind_of_step_is_compared():
    context = Context(profile=CLICKHOUSE)
    compared = {type(step) for sql in STATEMENTS.strip().splitlines() for step in parse_script(sql, context)[0].steps}
    others = set(get_args(Statement)) - compared - {*get_args(Question), *get_args(FaultCommand)}
    made_by_the_dispatcher = {"CreatePlainView", "KillMutation", "KillPartMove", "OptimizeTable", "ReplicateDdl"}
    assert {kind.__name__ for kind in others} == made_by_the_dispatcher
