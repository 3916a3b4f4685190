"""`chsim pause`, `resume`, `logs`, `start`, `status`, and an INSERT that waits."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from clickhouse_sim.cli.actions import status as cluster_status
from clickhouse_sim.cli.actions import writable
from clickhouse_sim.cluster import runtime
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.errors import ClusterError, ClusterUnreachable
from clickhouse_sim.cluster.processes import ProcessId, spawn
from clickhouse_sim.cluster.settings import COORDINATOR
from clickhouse_sim.inspector.sources.flight_server import system_rows
from tests.support.paths import ROOT

_CREATE = "CREATE TABLE t (id UInt64) ENGINE = ReplicatedMergeTree('/tables/t', '{replica}') ORDER BY id"


@pytest.fixture
def sleeper(served_cluster: Any, tmp_path: Path) -> Iterator[Any]:
    """A cluster whose r2 is a process of its own that does nothing."""
    process = spawn([sys.executable, "-c", "import signal; signal.pause()"], tmp_path / "sleeper.log", {})
    served_cluster.folder.write_process("r2", process)
    ready = served_cluster.folder.data("r2") / "ready.json"
    ready.write_text(ready.read_text().replace(f'"pid": {os.getpid()}', f'"pid": {process.pid}'))
    yield served_cluster
    process.send(signal.SIGKILL)
    assert process.wait_gone(10)


def states(cluster: Any) -> dict[str, str]:
    return {row["name"]: row["state"] for row in cluster.records("status")}


# --- pause and resume ----------------------------------------------------------------------------------------


def test_a_paused_member_is_told_and_not_asked(sleeper: Any) -> None:
    result = sleeper.chsim("pause", "r2")
    assert (result.exit_code, result.stdout) == (0, "")
    assert "chsim resume r2" in result.stderr
    assert states(sleeper) == {"coordinator": "stopped", "r1": "serves", "r2": "paused"}
    refused = sleeper.chsim("sql", "SELECT 1", "--replica", "r2")
    assert refused.exit_code == 69
    assert "paused" in refused.stderr
    assert [row["replica"] for row in sleeper.records("sql", _CREATE)] == ["r1"]
    assert sleeper.chsim("pause", "r2").exit_code == 1
    assert sleeper.chsim("start", "r2").stderr == "Error: r2 is paused: resume it with chsim resume r2\n"
    assert sleeper.chsim("resume", "r2").exit_code == 0
    assert states(sleeper)["r2"] == "serves"
    assert sleeper.chsim("resume", "r2").exit_code == 1


def test_only_members_that_run_are_paused(served_cluster: Any) -> None:
    assert served_cluster.chsim("pause", "r9").exit_code == 2
    served_cluster.bury("r2")
    assert served_cluster.chsim("pause", "r2").exit_code == 1
    assert served_cluster.chsim("resume", "r2").exit_code == 1


def test_a_paused_process_stops_without_sigkill(sleeper: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """It receives SIGTERM only after SIGCONT."""
    sleeper.bury("r1")
    process = sleeper.folder.process("r2")
    process.send(signal.SIGSTOP)
    assert process.wait_paused(True, 60)
    sent, send = [], ProcessId.send

    def record(target: ProcessId, number: signal.Signals) -> None:
        sent.append(number)
        send(target, number)

    monkeypatch.setattr(ProcessId, "send", record)
    monkeypatch.setattr(runtime, "STOP_SECONDS", 60)
    assert Cluster(sleeper.folder).down() == ["r2"]
    assert not process.is_alive
    assert signal.SIGKILL not in sent


# --- status --------------------------------------------------------------------------------------------------


def test_status_tells_queue_and_why_a_table_is_read_only(served_cluster: Any) -> None:
    served_cluster.records("sql", _CREATE)
    served_cluster.disconnect("r1")
    row = served_cluster.records("status")[1]
    assert (row["tables"], row["queue_size"], row["lag"]) == (1, 0, None), "without a coordinator no lag is known"
    assert row["readonly"] == "t: its session was lost"
    assert row["endpoint"].startswith("127.0.0.1:")


def test_status_is_answered_although_nobody_answers(served_cluster: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Coordinator and r1 accept connections and say nothing, as a process that is stuck would."""
    monkeypatch.setattr(cluster_status, "ANSWER_SECONDS", 0.3)
    with socket.socket() as mute:
        mute.bind(("127.0.0.1", 0))
        mute.listen()
        address = f"127.0.0.1:{mute.getsockname()[1]}"

        def rows(endpoint: str, table: str, seconds: float) -> list[dict[str, Any]]:
            """The short timeout must not apply to r2, which has to answer."""
            return system_rows(endpoint, table, seconds if endpoint == address else 60)

        monkeypatch.setattr(cluster_status, "system_rows", rows)
        ready = served_cluster.folder.data("r1") / "ready.json"
        ready.write_text(f'{{"pid": {os.getpid()}, "addresses": {{"endpoint": "{address}"}}}}')
        served_cluster.folder.data(COORDINATOR).mkdir()
        served_cluster.folder.write_process(COORDINATOR, served_cluster.folder.process("r1"))
        (served_cluster.folder.data(COORDINATOR) / "ready.json").write_text(ready.read_text())
        silent = "does not answer"
        assert states(served_cluster) == {"coordinator": silent, "r1": silent, "r2": "serves"}


# --- start ---------------------------------------------------------------------------------------------------


def recover_at_third_poll(recover: Callable[[], None], monkeypatch: pytest.MonkeyPatch) -> threading.Event:
    """Call `recover` before the third poll for read-only tables. The event is set at the fourth."""
    reasons, polls, polled_again = writable._readonly_tables, count(1), threading.Event()

    def poll(name: str, address: str, *_: float) -> str:
        if (number := next(polls)) == 3:
            recover()
        elif number == 4:
            polled_again.set()
        return reasons(name, address, 60)

    monkeypatch.setattr(writable, "_readonly_tables", poll)
    for interval in ("_POLL_SECONDS", "_QUIET_SECONDS", "_RECHECK_SECONDS"):
        monkeypatch.setattr(writable, interval, 0.01)
    return polled_again


def hold_inserts_until(cluster: Any, event: threading.Event) -> None:
    async def hold(source_number: int) -> None:
        assert await asyncio.to_thread(event.wait, 60)

    cluster.before_insert("r1", hold)


def test_start_waits_until_the_tables_can_be_written(
    served_cluster: Any, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    served_cluster.records("sql", f"{_CREATE}; DETACH TABLE t", "--replica", "r1")
    previous = served_cluster.session("r1")
    served_cluster.run(previous.create("/tables/t/replicas/r1/is_active", ephemeral=True))
    served_cluster.records("sql", "ATTACH TABLE t", "--replica", "r1")
    served_cluster.run(served_cluster.servers["r1"].wait_for_stored_tables())

    def expire() -> None:
        served_cluster.run(previous.close())
        served_cluster.reconnect("r1")

    recover_at_third_poll(expire, monkeypatch)
    writable.wait_until_writable(Cluster(served_cluster.folder), "r1")
    told = capsys.readouterr().err.splitlines()
    assert len(told) == 2
    assert "default.t: its previous session has not expired yet" in told[0]
    assert told[1] == "r1 is writable."


def test_start_gives_up_at_last(served_cluster: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(writable, "_SLACK_SECONDS", 0.1)
    monkeypatch.setattr(
        writable, "_readonly_tables", lambda *_: [writable._ReadonlyTable("default.t", "it is broken", None)]
    )
    with pytest.raises(ClusterError, match=r"still read-only after .* s: default\.t: it is broken"):
        writable.wait_until_writable(Cluster(served_cluster.folder), "r1")


def test_read_only_tables_are_grouped_by_reason(served_cluster, monkeypatch):
    reasons = {"a": "x", "b": "y", "c": "x", "d": "x", "e": "x", "f": "", "g": "x"}
    rows = [
        {"database": "db", "table": name, "is_readonly": bool(why), "zookeeper_exception": why}
        for name, why in reasons.items()
    ]
    monkeypatch.setattr(writable, "system_rows", lambda *_: rows)
    replica = Cluster(served_cluster.folder).chosen_replica("r1")
    assert writable._by_reason(writable._readonly_tables(*replica)) == "db.a, db.c, db.d and 2 more: x; db.b: y"


def test_a_stopped_cluster_is_started_with_up(served_cluster):
    for name in ("r1", "r2"):
        served_cluster.bury(name)
    for command in (["log"], ["sql", "SELECT 1"]):
        result = served_cluster.chsim(*command)
        assert result.exit_code == 69
        assert "with chsim up" in result.stderr


def test_start_of_one_that_dies_again_is_told(served_cluster: Any) -> None:
    served_cluster.bury("r1")
    with pytest.raises(ClusterUnreachable, match="chsim start r1"):
        writable.wait_until_writable(Cluster(served_cluster.folder), "r1")


# --- an INSERT that waits ------------------------------------------------------------------------------------


@pytest.mark.parametrize("how", ["sql", "insert"])
def test_an_insert_that_waits_says_why(
    served_cluster: Any, how: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    served_cluster.records("sql", _CREATE)
    served_cluster.disconnect("r1")
    hold_inserts_until(served_cluster, recover_at_third_poll(lambda: served_cluster.reconnect("r1"), monkeypatch))
    (tmp_path / "t.csv").write_text("id\n1\n")
    command = ["sql", "INSERT INTO t VALUES (1)"] if how == "sql" else ["insert", "t", str(tmp_path / "t.csv")]
    result = served_cluster.chsim(*command)
    assert result.exit_code == 0
    told, *rest = result.stderr.splitlines()
    assert told.startswith("Still waiting")
    assert all(line.endswith("through r1.") for line in rest), "told once, and nothing when it is over"
    assert "r1 is read-only" in told
    assert "default.t: its session was lost" in told
    assert "chsim start coordinator" in told


def test_an_insert_that_is_merely_slow_says_nothing(served_cluster: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    served_cluster.records("sql", _CREATE)
    hold_inserts_until(served_cluster, recover_at_third_poll(lambda: None, monkeypatch))
    assert served_cluster.chsim("sql", "INSERT INTO t VALUES (1)").stderr == ""


# --- logs ----------------------------------------------------------------------------------------------------


def test_the_last_lines_of_a_log(served_cluster: Any) -> None:
    served_cluster.folder.log("r1").write_text("".join(f"line {number}\n" for number in range(5)))
    assert served_cluster.chsim("logs", "r1", "-n", "2").stdout == "line 3\nline 4\n"
    assert served_cluster.chsim("logs", "r1").stdout.count("\n") == 5
    assert served_cluster.chsim("logs", "r2").exit_code == 1
    assert served_cluster.chsim("logs", "r9").exit_code == 2


def test_a_log_is_followed_until_ctrl_c(served_cluster: Any) -> None:
    log = served_cluster.folder.log("r1")
    log.write_text("old\n")
    command = [sys.executable, "-m", "clickhouse_sim", "logs", "r1", "-f", "--dir", str(served_cluster.folder.root)]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == "old\n"
            with log.open("a") as added:
                added.write("new\n")
            assert process.stdout.readline() == "new\n"
            process.send_signal(signal.SIGINT)
            assert process.wait(30) == 130
            assert process.stderr is not None
            assert process.stderr.read() == ""
        finally:
            process.kill()


# --- what cannot serve -----------------------------------------------------------------------------------------


def serve(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "clickhouse_sim", *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=60)


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [["coordinator", "serve"], ["replica", "serve", "--name", "r1", "--zookeeper", "127.0.0.1:1"]],
    ids=["coordinator", "replica"],
)
def test_a_port_that_is_taken_is_named(tmp_path: Path, command: list[str]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        done = serve(*command, "--listen", f"127.0.0.1:{port}", "--dir", str(tmp_path / "data"))
    assert done.returncode == 1
    assert done.stderr.startswith(f"Error: port {port} of 127.0.0.1 is in use. Stop the process")
    assert "--listen" in done.stderr


@pytest.mark.parametrize("name", ["a/b", "..", ""])
def test_a_name_that_no_replica_can_have_is_refused_at_once(tmp_path: Path, name: str) -> None:
    folder = str(tmp_path / "data")
    done = serve("replica", "serve", "--name", name, "--zookeeper", "127.0.0.1:1", "--dir", folder)
    assert done.returncode == 2
    assert f"{name!r} is not a valid replica name" in done.stderr


def test_a_replica_cannot_start_without_its_coordinator(served_cluster: Any) -> None:
    served_cluster.bury("r2")
    result = served_cluster.chsim("start", "r2")
    assert result.exit_code == 69
    assert "chsim start coordinator" in result.stderr


def test_up_says_what_of_the_cluster_is_down(served_cluster: Any) -> None:
    """Its coordinator does not run."""
    result = served_cluster.chsim("up")
    assert result.exit_code == 1
    assert (
        "r1, r2 are up, coordinator is down. Start the stopped members with: chsim start coordinator" in result.stderr
    )
