"""`chsim stop` and `chsim start` on real processes, one member after the other, while a client inserts."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.chsim import Chsim

pytestmark = pytest.mark.slow

REPLICAS = ("r1", "r2")


@pytest.fixture
def chsim(tmp_path: Path) -> Iterator[Chsim]:
    chsim = Chsim(tmp_path / "cluster")
    try:
        chsim.records("up", "--replicas", "2", "--session-timeout", "600")  # no session expires during a test
        chsim.sql("CREATE TABLE t (id UInt64) ENGINE = ReplicatedMergeTree('/t', '{replica}') ORDER BY id")
        yield chsim
    finally:
        chsim.run("down")


def states(chsim: Chsim) -> dict[str, str]:
    return {row["name"]: row["state"] for row in chsim.records("status")}


def is_active(chsim: Chsim, replica: str) -> bool:
    return f"/t/replicas/{replica}/is_active" in [
        row["path"] for row in chsim.records("znodes", f"/t/replicas/{replica}")
    ]


def insert(chsim: Chsim, row: int, first_choice: str) -> None:
    """Insert as a client of a replicated table does: after an error, send the same row to the other replica."""
    statement = f"INSERT INTO t VALUES ({row})"
    if chsim.run("sql", statement, "--replica", first_choice).returncode:
        (other,) = set(REPLICAS) - {first_choice}
        chsim.records("sql", statement, "--replica", other)


def test_a_rolling_restart_keeps_every_row_once(chsim: Chsim) -> None:
    rows = 0
    for replica in REPLICAS:
        assert is_active(chsim, replica)
        with chsim.begin("stop", replica) as stopping:
            while stopping.poll() is None:
                insert(chsim, rows, replica)
                rows += 1
        assert stopping.returncode == 0
        assert states(chsim)[replica] == "stopped"
        assert not is_active(chsim, replica)
        insert(chsim, rows, replica)
        rows += 1

        started = chsim.run("start", replica)
        assert started.returncode == 0, started.stderr
        assert "Waiting" not in started.stderr
        chsim.records("sql", "SYSTEM SYNC REPLICA t", "--replica", replica)

    chsim.records("stop", "coordinator")
    assert states(chsim) == {"coordinator": "stopped", "r1": "serves", "r2": "serves"}
    chsim.records("start", "coordinator")
    for replica in REPLICAS:
        insert(chsim, rows, replica)  # it retries until the replica has a new session
        rows += 1

    for replica in REPLICAS:
        chsim.records("sql", "SYSTEM SYNC REPLICA t", "--replica", replica)
        stored = chsim.records("sql", "SELECT id FROM t ORDER BY id", "--replica", replica)
        assert [row["id"] for row in stored] == list(range(rows))


def test_a_paused_replica_closes_its_session_and_a_stopped_one_is_left_alone(chsim: Chsim) -> None:
    chsim.records("pause", "r2")
    stopped = chsim.run("stop", "r2")
    assert (stopped.returncode, stopped.stderr) == (0, "Stopped r2. Start it again with: chsim start r2\n")
    assert not is_active(chsim, "r2")
    again = chsim.run("stop", "r2")
    assert (again.returncode, again.stderr) == (0, "r2 was not running. Start it with: chsim start r2\n")
    assert states(chsim) == {"coordinator": "serves", "r1": "serves", "r2": "stopped"}
