"""Refreshable views and engines that the model lacks: harmless while unused, and never a pass once they are used."""

import json

import pytest

from tests.clickhouse_sim.verify.programs import TABLE, finding

SCHEMA = f"""{TABLE};
CREATE TABLE buffered AS events ENGINE = Buffer(default, events, 1, 1, 1, 1, 1, 1, 1);
CREATE TABLE inbox AS events ENGINE = S3Queue('http://h.invalid/*', 'key', 'hunter2', 'CSV');
CREATE MATERIALIZED VIEW incoming TO events AS SELECT id, _file AS name FROM inbox;
CREATE TABLE radio AS events ENGINE = Kafka;
CREATE TABLE outbox AS events ENGINE = Null;
CREATE MATERIALIZED VIEW outgoing TO radio AS SELECT * FROM outbox;
CREATE DATABASE pg ENGINE = MaterializedPostgreSQL('h.invalid', 'd', 'u', 'hunter2');
CREATE DICTIONARY far (id UInt64, name String) PRIMARY KEY id LAYOUT(HASHED()) LIFETIME(9)
    SOURCE(MYSQL(host 'h.invalid' password 'hunter2' table 't'));
ALTER TABLE events ADD COLUMN label String ALIAS dictGet(far, 'name', id);
CREATE TABLE totals (n UInt64) ENGINE = ReplicatedMergeTree ORDER BY n;
CREATE TABLE history (n UInt64) ENGINE = Memory;
CREATE MATERIALIZED VIEW replacing REFRESH EVERY 1 SECOND TO totals AS SELECT count() AS n FROM events;
CREATE MATERIALIZED VIEW appending REFRESH AFTER 1 SECOND DEPENDS ON replacing APPEND TO history
    AS SELECT count() AS n FROM system.parts;
CREATE MATERIALIZED VIEW own REFRESH EVERY 1 SECOND ENGINE = MergeTree ORDER BY id AS SELECT * FROM events;
CREATE MATERIALIZED VIEW copied REFRESH EVERY 1 DAY ENGINE = MergeTree ORDER BY id AS SELECT * FROM pg.orders;
CREATE MATERIALIZED VIEW pulled REFRESH EVERY 1 DAY APPEND TO history AS SELECT n FROM url('http://h.invalid');
CREATE DICTIONARY near (id UInt64, name String) PRIMARY KEY id LAYOUT(HASHED()) LIFETIME(9)
    SOURCE(CLICKHOUSE(TABLE 'own'));
SYSTEM WAIT VIEW replacing
"""
ONE_FAULT = "--faults lost-request --position 1"


def ignoring(statement):
    return f"retry(EVENTS)\ntry: sql({statement!r})\nexcept OSError: pass"


@pytest.mark.slow
@pytest.mark.parametrize("deployment", ["default", "cloud"])
def test_what_the_program_does_not_use_has_no_effect(verify, deployment):
    result = verify(f"{ONE_FAULT} --deployment {deployment}", "retry(EVENTS)", SCHEMA)
    assert finding(result) == ("inconclusive", "other-writer")
    assert json.loads(result.stdout)["rows"] == {"default.events": 6, "default.history": 0}
    assert "the S3Queue table default.inbox also writes to default.events" in result.stdout
    assert "hunter2" not in result.output


@pytest.mark.slow
def test_the_program_can_create_them_and_share_a_target_with_append(verify):
    migration = (
        "CREATE TABLE IF NOT EXISTS far (id UInt64) ENGINE = MySQL('h.invalid', 'd', 't', 'u', 'hunter2')",
        "CREATE VIEW IF NOT EXISTS remote AS SELECT * FROM s3('http://h.invalid', 'key', 'hunter2')",
        "CREATE MATERIALIZED VIEW IF NOT EXISTS v REFRESH EVERY 1 SECOND APPEND TO events AS SELECT * FROM far",
    )
    result = verify(ONE_FAULT, f"for text in {migration}: sql(text)\nretry(EVENTS)")
    assert finding(result) == ("inconclusive", "other-writer")
    assert "the refreshable view default.v also writes to default.events" in result.stdout
    assert "hunter2" not in result.output


@pytest.mark.parametrize(
    ("statement", "name"),
    [
        ("SELECT count() FROM totals", "default.replacing"),
        *(
            pytest.param(*case, marks=pytest.mark.slow)
            for case in [
                ("SELECT * FROM own", "default.own"),
                ("SELECT * FROM history", "default.appending"),
                ("SELECT dictGet(near, 'name', 1)", "default.own"),
                ("SELECT * FROM system.view_refreshes", "default.appending"),
                ("INSERT INTO totals VALUES (1)", "default.replacing"),
                ("TRUNCATE TABLE totals", "default.replacing"),
                ("DELETE FROM events WHERE id IN (SELECT n FROM totals)", "default.replacing"),
                ("SYSTEM REFRESH VIEW replacing", "default.replacing"),
                ("INSERT INTO buffered (id) VALUES (1)", "default.buffered"),
                ("OPTIMIZE TABLE buffered ON CLUSTER default", "default.buffered"),
                ("INSERT INTO outbox (id) VALUES (1)", "default.radio"),
                ("INSERT INTO outbox (id) SETTINGS async_insert = 1, wait_for_async_insert = 0 VALUES (1)", "radio"),
                ("SELECT * FROM pg.orders", "pg.orders"),
                ("SELECT dictGet(far, 'name', 1)", "default.far"),
                ("SELECT label FROM events", "Column label"),
            ]
        ),
    ],
)
def test_a_use_gives_no_verdict_even_if_the_program_ignores_the_error(verify, statement, name):
    result = verify(ONE_FAULT, ignoring(statement), SCHEMA)
    assert finding(result) == ("inconclusive", "refused-statement")
    assert name in json.loads(result.stdout)["runs"][0]["cause"]["explanation"]


@pytest.mark.slow
def test_a_use_after_a_fault_gives_no_verdict(verify):
    program = "if insert(EVENTS):\n" + "".join(f"    {line}\n" for line in ignoring("SELECT * FROM own").split("\n"))
    result = verify(f"{ONE_FAULT} --accept other-writer", program, SCHEMA)
    assert finding(result) == ("inconclusive", "refused-statement")


@pytest.mark.slow
def test_a_use_on_another_shard_gives_no_verdict(verify):
    schema = f"{SCHEMA}; CREATE TABLE spread AS events ENGINE = Distributed(default, default, buffered, id)"
    program = ignoring("INSERT INTO spread (id) SETTINGS distributed_foreground_insert = 1 VALUES (1)")
    assert finding(verify(f"{ONE_FAULT} --shards 2", program, schema)) == ("inconclusive", "refused-statement")


@pytest.mark.slow
def test_an_assertion_cannot_read_the_rows_of_a_refresh(verify):
    result = verify(f"{ONE_FAULT} --assert SELECT(count()=0)FROM`own`", "retry(EVENTS)", SCHEMA)
    assert result.exit_code != 0
    assert "verify never refreshes" in result.output
