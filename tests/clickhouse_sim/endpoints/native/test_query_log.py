"""system.processes, system.query_log and KILL QUERY, for the clients of each interface."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from types import SimpleNamespace

import pytest
from clickhouse_driver.errors import ServerException

from clickhouse_sim.access.redaction import without_passwords
from clickhouse_sim.testing import ThrowawayCluster
from replica.api.errors import QueryWasCancelled
from replica.storage.telemetry import query_log
from replica.storage.telemetry.query_log import QueryReport
from tests.support.http_cluster import wait_until

ENDLESS = "SELECT count() FROM system.numbers WHERE NOT ignore(sleep(0.01))"


def logged(cluster, columns, query_id):
    return cluster.sql(f"SELECT {columns} FROM system.query_log WHERE query_id = '{query_id}' ORDER BY type")


def test_a_query_is_logged_at_its_start_and_its_end(cluster, http, client):
    sql = "SELECT number FROM numbers(5) WHERE number % 4 = 0 SETTINGS log_comment = 'job'"
    http.sql(sql, query_id="by http")
    client.execute(sql, query_id="native")
    for query_id, interface in (("by http", 2), ("native", 1)):
        assert logged(
            cluster, "type, read_rows, result_rows, query, query_kind, interface, log_comment", query_id
        ) == [
            ("QueryStart", 0, 0, sql, "Select", interface, "job"),
            ("QueryFinish", 5, 2, sql, "Select", interface, "job"),
        ]
    http.sql("SELECT 1", query_id="quiet", log_queries=0)
    assert logged(cluster, "type", "quiet") == []
    http.sql("SELECT 1", query_id="end only", log_queries_min_type="QUERY_FINISH")
    assert logged(cluster, "type", "end only") == [("QueryFinish",)]
    http.sql("SELECT 1", query_id="fast", log_queries_min_query_duration_ms=3_600_000)
    assert logged(cluster, "type", "fast") == []


def test_an_insert_is_logged_without_its_data(cluster, http):
    table = http.create()
    http.sql(f"INSERT INTO {table} VALUES (1, 'a'), (2, 'b')", query_id="insert", async_insert=0)
    assert logged(cluster, "query, query_kind, written_rows", "insert")[1] == (
        f"INSERT INTO {table} VALUES",
        "Insert",
        2,
    )


def test_a_failure_is_logged_without_passwords(cluster, http):
    http.outcome("CREATE USER u IDENTIFIED BY 'hunter2' oops 'hunter2'", query_id="early")
    http.outcome("SELECT throwIf(number = 1) FROM numbers(2)", query_id="late")
    assert logged(cluster, "type, exception_code", "early") == [("ExceptionBeforeStart", 62)]
    assert "hunter2" not in str(logged(cluster, "*", "early"))
    assert logged(cluster, "type, exception_code", "late") == [("QueryStart", 0), ("ExceptionWhileProcessing", 395)]


@pytest.mark.parametrize(
    "sql",
    [
        "ALTER USER u IDENTIFIED WITH plaintext_password\nBY 'a', bcrypt_password BY 'it''s hunter2'",
        "CREATE USER u IDENTIFIED BY $$hunter2$$",
        "CREATE DICTIONARY d (k UInt64) PRIMARY KEY k SOURCE(MYSQL(PASSWORD 'hunter2'))",
        "CREATE TABLE q (k UInt8) ENGINE = Kafka SETTINGS kafka_sasl_password='hunter2'",
        "CREATE NAMED COLLECTION c AS key = 'hunter2'",
        "SELECT * FROM remote('host', db.t, 'user', concat('hunter2', ''))",
        "SELECT encrypt('aes-128-ecb', 'text', 'hunter2')",
        "SELECT 'amqp://user:hunter2@host/'",
    ],
)
def test_credentials_are_hidden(sql):
    assert "hunter2" not in without_passwords(sql)


def test_other_text_stays():
    sql = "SELECT hmac(m, a, b), 'x = 1', password FROM t SETTINGS insert_deduplication_token = 'a'"
    assert without_passwords(sql) == sql


@pytest.mark.parametrize("interface", ["http", "native", "fixture"])
def test_kill_query_ends_a_running_query(cluster, http, client, interface):
    def run():
        if interface == "http":
            assert http.outcome(ENDLESS)[1] == QueryWasCancelled.code
            return
        with pytest.raises((ServerException, QueryWasCancelled)) as raised:
            (client.execute if interface == "native" else partial(ThrowawayCluster.sql, cluster))(ENDLESS)
        assert raised.value.code == QueryWasCancelled.code

    kill = "KILL QUERY ON CLUSTER default WHERE query LIKE '%system.numbers%'"
    with ThreadPoolExecutor(1) as threads:
        running = threads.submit(run)
        wait_until(lambda: cluster.sql(f"{kill} TEST", "r2"))
        ((status, query_id, _, query),) = cluster.sql(f"{kill} SYNC", "r2")
        assert (status, query) == ("finished", ENDLESS)
        running.result()
    assert logged(cluster, "exception_code", query_id) == [(0,), (QueryWasCancelled.code,)]


def test_kill_query_spares_itself(http):
    assert http.outcome("KILL QUERY WHERE 1")[1] == 785
    assert http.sql("KILL QUERY WHERE 1", kill_throw_if_noop=0) == ""
    assert "SHOW PROCESSLIST" in http.sql("SHOW PROCESSLIST FORMAT CSV")


def test_the_log_is_bounded(monkeypatch):
    monkeypatch.setattr(query_log, "MAX_ENTRIES", 3)
    monkeypatch.setattr(query_log, "MAX_CHARACTERS", 100)
    log = query_log.QueryLog(SimpleNamespace(now=lambda: 0.0))
    for name in "abcd":
        log.post(QueryReport("QueryStart", name, "", "", "", ""), None)
    assert [each.query.query_id for each in log.entries()] == ["b", "c", "d"]
    log.post(QueryReport("QueryFinish", "b", "x" * 99, "", "", ""), None)
    assert len(log.entries()) == 1
    assert [each.query.query_id for each in log.running()] == ["a", "c", "d"]
