"""Quorum inserts as `chsim` tells of them, with real processes: pending, refused, unreachable, done."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.chsim import Chsim
from tests.support.http_cluster import wait_until

pytestmark = pytest.mark.slow

QUORUM = ("--setting", "insert_quorum=2", "--setting", "insert_quorum_parallel=0")
IMPATIENT = (*QUORUM, "--setting", "insert_quorum_timeout=300")


def test_a_quorum_from_pending_to_done(tmp_path: Path) -> None:
    chsim = Chsim(tmp_path / "cluster")
    one, two = tmp_path / "one.csv", tmp_path / "two.csv"
    one.write_text("id\n1\n")
    two.write_text("id\n2\n")
    engine = "ReplicatedMergeTree('/clickhouse/tables/{shard}/t', '{replica}')"
    try:
        up = chsim.run("up", "--replicas", "2")
        assert up.returncode == 0, up.stderr
        chsim.records("sql", f"CREATE TABLE t (id UInt64) ENGINE = {engine} ORDER BY id")
        chsim.records("sql", "SYSTEM STOP FETCHES t", "--replica", "r2")

        pending = chsim.run("insert", "t", str(one), "--replica", "r1", *IMPATIENT)
        assert pending.returncode == 1
        assert json.loads(pending.stdout)["status"] == "unknown"
        assert "only r1 of 2 replicas have part all_0_0_0" in pending.stderr
        assert pending.stderr.rstrip().endswith("(UNKNOWN_STATUS_OF_INSERT)")
        chsim.records("sql", "SYSTEM SYNC REPLICA t", "--replica", "r1")  # its own entry leaves its queue
        wait_until(lambda: any(entry["postpone_reason"] for entry in chsim.records("queue", "t")))
        queue, status = chsim.run("queue", "t"), chsim.run("status")
        for told in (queue.stderr, status.stderr):
            assert "/clickhouse/tables/01/t: an insert has waited for its quorum since 20" in told
            assert (
                "part all_0_0_0 must be on 2 of 2 replicas. Present on: r1. "
                "Missing on: r2, whose queue has not executed queue-0000000000 yet"
            ) in told
            assert "Other inserts with insert_quorum_parallel = 0 are rejected" in told
        assert "replicated fetches are cancelled now). Other inserts" in queue.stderr
        (entry,) = map(json.loads, queue.stdout.splitlines())
        assert (entry["replica"], entry["type"], entry["new_part_name"]) == ("r2", "GET_PART", "all_0_0_0")
        assert "replicated fetches are cancelled now" in entry["postpone_reason"]
        sizes = {each["name"]: each["queue_size"] for each in map(json.loads, status.stdout.splitlines())}
        assert (sizes["r1"], sizes["r2"]) == (0, 1)

        refused = chsim.run("insert", "t", str(two), "--replica", "r1", *QUORUM)
        assert (refused.returncode, refused.stdout) == (1, "")
        assert "part all_0_0_0 is still waiting. This attempt wrote nothing" in refused.stderr
        assert refused.stderr.rstrip().endswith("(UNSATISFIED_QUORUM_FOR_PREVIOUS_WRITE)")

        chsim.records("kill", "r2")
        unreachable = refused
        while "UNSATISFIED" in unreachable.stderr:  # until the session of r2 has ended
            unreachable = chsim.run("insert", "t", str(two), "--replica", "r1", *QUORUM)
        assert (unreachable.returncode, unreachable.stdout) == (1, "")
        assert "Not active: r2." in unreachable.stderr
        assert unreachable.stderr.rstrip().endswith("This attempt wrote nothing (TOO_FEW_LIVE_REPLICAS)")
        assert "Present on: r1. Missing on: r2, which is not active." in chsim.run("queue").stderr

        chsim.records("start", "r2")
        chsim.records("sql", "SYSTEM SYNC REPLICA t", "--replica", "r2")  # its fetch completes the quorum
        (again,) = chsim.records("insert", "t", str(one), "--replica", "r2", *QUORUM)
        assert (again["status"], again["parts"][0]["part_name"]) == ("duplicate", "all_0_0_0")
        (stored,) = chsim.records("insert", "t", str(two), "--replica", "r1", *QUORUM)
        assert stored["status"] == "stored"
    finally:
        chsim.run("down")
