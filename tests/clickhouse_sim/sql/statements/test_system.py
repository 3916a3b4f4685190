"""DROP TABLE and SYSTEM: their grammar, and `chsim sql` with them."""

from __future__ import annotations

from typing import Any

import pytest

from clickhouse_sim.cli.output import messages
from clickhouse_sim.sql.statements.parse import parse_statements
from replica.api.commands import (
    Action,
    Command,
    DropReplica,
    DropTable,
    RestartReplica,
    RestoreReplica,
    SwitchAction,
    SyncMode,
    SyncReplica,
    from_json,
    to_json,
)
from replica.api.errors import NotImplementedInModel, SqlSyntaxError

CREATE = "CREATE TABLE t (a UInt64) ENGINE = ReplicatedMergeTree('/t', '{replica}') ORDER BY a"

STATEMENTS = [
    ("DROP TABLE t", DropTable("default", "t", sync=False)),
    ("drop table if exists db.`a t` sync;", DropTable("db", "a t", if_exists=True)),
    ("DROP TABLE t NO DELAY", DropTable("default", "t")),
    ("SYSTEM STOP MERGES", SwitchAction(Action.MERGES, stop=True)),
    ("system start merges t", SwitchAction(Action.MERGES, False, "default", "t")),
    ("SYSTEM STOP FETCHES db.t", SwitchAction(Action.FETCHES, True, "db", "t")),
    ("SYSTEM STOP REPLICATION QUEUES t", SwitchAction(Action.REPLICATION_QUEUES, True, "default", "t")),
    ("SYSTEM START PULLING REPLICATION LOG", SwitchAction(Action.PULLING_REPLICATION_LOG, stop=False)),
    ("SYSTEM SYNC REPLICA t", SyncReplica("default", "t")),
    ("SYSTEM SYNC REPLICA db.t STRICT", SyncReplica("db", "t", SyncMode.STRICT)),
    ("SYSTEM SYNC REPLICA t LIGHTWEIGHT", SyncReplica("default", "t", SyncMode.LIGHTWEIGHT)),
    ("SYSTEM SYNC REPLICA t PULL", SyncReplica("default", "t", SyncMode.PULL)),
    ("SYSTEM RESTART REPLICA t", RestartReplica("default", "t")),
    ("SYSTEM RESTORE REPLICA db.t", RestoreReplica("db", "t")),
    ("SYSTEM DROP REPLICA 'r2' FROM TABLE db.t", DropReplica("db", "t", "r2")),
]


@pytest.mark.parametrize(("text", "command"), STATEMENTS)
def test_statements(text: str, command: Command) -> None:
    assert parse_statements(text) == [command]
    assert from_json(to_json(command)) == command


def test_several_in_one_text() -> None:
    text = "; ".join(text for text, _ in STATEMENTS)
    assert parse_statements(text) == [command for _, command in STATEMENTS]


@pytest.mark.parametrize(
    ("text", "error", "complaint"),
    [
        ("DROP TABLE", SqlSyntaxError, "failed at position"),
        ("SYSTEM", SqlSyntaxError, "STOP, START"),
        ("SYSTEM RELOAD CONFIG", NotImplementedInModel, "SYSTEM RELOAD CONFIG"),
        ("SYSTEM STOP", SqlSyntaxError, "MERGES, FETCHES"),
        ("SYSTEM STOP LISTEN TCP", NotImplementedInModel, "SYSTEM STOP LISTEN"),
        ("SYSTEM START THREAD FUZZER", NotImplementedInModel, "SYSTEM START THREAD FUZZER"),
        ("SYSTEM STOP MERGES t u", SqlSyntaxError, "failed at position"),
        ("SYSTEM SYNC REPLICA", SqlSyntaxError, "failed at position"),
        ("SYSTEM DROP REPLICA r2 FROM TABLE t", SqlSyntaxError, "failed at position"),
        ("SYSTEM DROP REPLICA 'r2' FROM ZKPATH 'other:/t'", NotImplementedInModel, "Auxiliary"),
    ],
)
def test_what_cannot_be_read_or_done_is_said(text: str, error: type[Exception], complaint: str) -> None:
    with pytest.raises(error, match=complaint):
        parse_statements(text)


def test_drop_runs_on_every_living_replica(served_cluster: Any) -> None:
    served_cluster.records("sql", CREATE)
    rows = served_cluster.records("sql", "DROP TABLE t SYNC")
    assert [(row["replica"], row["table"], row["error"]) for row in rows] == [("r1", "t", ""), ("r2", "t", "")]
    assert served_cluster.tables("r1") == served_cluster.tables("r2") == []
    result = served_cluster.chsim("sql", "DROP TABLE t")
    assert (result.exit_code, result.stdout) == (1, "")
    assert "UNKNOWN_TABLE" in result.stderr
    assert served_cluster.chsim("sql", "DROP TABLE IF EXISTS t").exit_code == 0


def test_drop_on_one_replica_and_what_fails_or_is_away(served_cluster: Any) -> None:
    served_cluster.records("sql", CREATE)
    served_cluster.records("sql", "DROP TABLE t SYNC", "--replica", "r2")
    assert served_cluster.tables("r1") == ["t"]
    failed = served_cluster.chsim("sql", "DROP TABLE t SYNC")
    assert failed.exit_code == 1
    assert "t was not dropped on r2" in failed.stderr
    served_cluster.records("sql", CREATE)
    served_cluster.bury("r2")
    assert "was not dropped on r2, which is not running" in served_cluster.chsim("sql", "DROP TABLE t").stderr


def test_system_is_for_the_one_server_that_is_asked(served_cluster: Any) -> None:
    served_cluster.records("sql", CREATE)
    result = served_cluster.chsim("sql", "SYSTEM STOP MERGES t", "--replica", "r2")
    assert (result.exit_code, result.stdout) == (0, "")
    assert "Done on r2" in result.stderr
    blockers = [server.table("default", "t").state.blockers for server in served_cluster.servers.values()]
    assert [each.is_stopped(Action.MERGES) for each in blockers] == [False, True]
    served_cluster.records("sql", "SYSTEM STOP FETCHES t", "--replica", "r2")
    served_cluster.records("sql", "INSERT INTO t VALUES (1)")
    assert "Done on r1" in served_cluster.chsim("sql", "SYSTEM SYNC REPLICA t").stderr  # r2 could not finish it


def test_a_sync_that_takes_long_says_where_to_look(served_cluster: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    served_cluster.records("sql", f"{CREATE}; SYSTEM STOP FETCHES t")
    served_cluster.records("sql", "INSERT INTO t VALUES (1)", "--replica", "r2")
    narrate, start = messages.narrate, SwitchAction(Action.FETCHES, False, "default", "t")

    def narrate_and_unblock(sentence: str) -> None:
        narrate(sentence)
        served_cluster.run(served_cluster.servers["r1"].execute(start))

    monkeypatch.setattr(messages, "_QUIET_SECONDS", 0.0)
    monkeypatch.setattr(messages, "narrate", narrate_and_unblock)
    result = served_cluster.chsim("sql", "SYSTEM SYNC REPLICA t; SELECT a FROM t")
    assert (result.exit_code, result.stdout) == (0, '{"a":1}\n')
    assert "Still waiting for the queue of r1: run chsim queue" in result.stderr
