"""A current release executes the backend's own statements, as far as they need no Keeper."""

import subprocess
import sys
from pathlib import Path

import pytest

from clickhouse_sim.verify.reading.connection import Server
from replica.api.errors import AccessDenied, ClickHouseError
from tests.clickhouse_sim.verify.backends.proxy.support import CLIENTS, started
from tests.clickhouse_sim.verify.programs import PASSED, finding

pytestmark = pytest.mark.chdb

TABLE = (
    "CREATE TABLE events (id UInt64, name String) ENGINE = MergeTree ORDER BY id "
    "SETTINGS non_replicated_deduplication_window = 10;"
)
OTHERS = """
CREATE FUNCTION twice AS x -> 2 * x;
CREATE MATERIALIZED VIEW totals ENGINE = AggregatingMergeTree ORDER BY name
    AS SELECT name, sumState(twice(id)) AS total FROM events GROUP BY name;
CREATE DICTIONARY names (id UInt64, name String) PRIMARY KEY id SOURCE(CLICKHOUSE(TABLE 'events')) LAYOUT(DIRECT());
CREATE TABLE buffer AS events ENGINE = Buffer(currentDatabase(), events, 1, 99, 99, 99, 99, 9999, 9999);
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    command = [sys.executable, Path(__file__).with_name("chdb_server.py"), tmp_path_factory.mktemp("chdb")]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        yield Server.at(f"http://127.0.0.1:{int(process.stdout.readline())}", "")
        process.kill()


def test_all_kinds_of_objects_are_read_and_removed(server):
    with started([server.url], TABLE + OTHERS) as run:
        for _ in range(2):
            run.proxy.query("INSERT INTO buffer VALUES (1, 'a'), (2, 'a')")
            run.proxy.query("CREATE TABLE dropped AS events")
            run.proxy.query("CREATE OR REPLACE TABLE dropped AS events")
            run.proxy.query("DROP TABLE dropped")
            assert server.column("SELECT count() FROM system.dropped_tables") == ["2"]
            assert run.finish().tables.contents["main.totals"].rows == {("a", "6"): 1}
            run.reset()
    assert server.column("SHOW TABLES") == server.column("SELECT table FROM system.dropped_tables") == []


def test_the_history_has_the_definitions_that_may_read_the_clock(server):
    with started([server.url], TABLE + OTHERS) as run:
        described = run.history.definitions
    assert {action for facts in described for action in facts.actions} == {"Create", "CreateSQLFunction"}
    assert "sumState" in {function for facts in described for function in facts.functions}


@pytest.mark.parametrize(
    ("rest", "expected"),
    [("put('events', 3)", PASSED), ("put('events', 1, 2)", ("lost", "deleted-before-retry"))],
)
def test_a_verification(verify, server, rest, expected):
    delete = "ALTER TABLE events DELETE WHERE id = 1 SETTINGS mutations_sync = 0"
    program = f"{CLIENTS['http']}put('events', 1, 2); run({delete!r}); {rest}"
    options = f"--against {server.url} --database own --schedule lag,lost-response@insert:1"
    assert finding(verify(options, program, TABLE)) == expected


def test_the_parts_of_a_merging_engine_are_counted(server):
    with started([server.url], TABLE.replace("MergeTree", "ReplacingMergeTree")) as run:
        for _ in range(2):
            run.proxy.query("INSERT INTO events VALUES (1, 'a')")
        assert [(len(each.stored()), len(each.deduplicated())) for each in run.finish().attempts] == [(1, 0), (0, 1)]


def test_only_a_foreign_materialized_view_stops_a_write(server):
    with started([server.url], "CREATE DATABASE own;" + TABLE, "own") as run:
        server.query("CREATE VIEW plain AS SELECT id FROM own.events")
        run.proxy.query("INSERT INTO events VALUES (1, 'a')")
        server.query("CREATE MATERIALIZED VIEW copy ENGINE = Memory AS SELECT id FROM own.events")
        with pytest.raises(AccessDenied, match=r"passes its rows to main\.copy"):
            run.proxy.query("TRUNCATE TABLE events")
    with started([server.url], "", "own") as run, pytest.raises(AccessDenied, match=r"passes its rows to main\.copy"):
        run.proxy.query("CREATE TABLE events ENGINE = Log AS SELECT 1 AS id")
    server.query("DROP VIEW plain SYNC")
    server.query("DROP VIEW copy SYNC")


@pytest.mark.parametrize(("is_legacy", "reason"), [(False, "already exists"), (True, "has a detached table")])
def test_the_server_or_else_the_guard_protects_a_detached_table(server, monkeypatch, is_legacy, reason):
    server.query("CREATE TABLE kept ENGINE = Log AS SELECT 1 AS id")
    server.query("DETACH TABLE kept")
    with started([server.url], TABLE) as run, monkeypatch.context() as patch:
        patch.setattr(Server, "is_legacy", is_legacy)
        for sql in (
            "CREATE TABLE kept (id UInt8) ENGINE = Log",
            "CREATE OR REPLACE TABLE kept (id UInt8) ENGINE = Log",
        ):
            with pytest.raises(ClickHouseError, match=reason):
                run.proxy.query(sql)
    server.query("ATTACH TABLE kept")
    assert server.column("SELECT id FROM kept") == ["1"]
    server.query("DROP TABLE kept SYNC")
