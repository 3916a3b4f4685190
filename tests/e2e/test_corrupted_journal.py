"""`chsim up` refuses a corrupted journal, and the steps in its message bring the table back."""

from __future__ import annotations

import re
import shlex
import subprocess
from pathlib import Path

import pytest

from tests.e2e.test_cluster_of_processes import Chsim


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_the_recovery_steps_restore_all_rows(tmp_path: Path) -> None:
    chsim = Chsim(tmp_path)
    try:
        chsim.records("up", "--replicas", "2")
        chsim.records("sql", "CREATE TABLE t (k UInt64) ENGINE = ReplicatedMergeTree('/t', '{replica}') ORDER BY k")
        chsim.records("sql", "INSERT INTO t VALUES (1)", "--replica", "r1")
        chsim.records("down")
        (log,) = tmp_path.glob("**/journal/log-*")
        data = bytearray(log.read_bytes())
        data[len(data) // 10] ^= 1
        log.write_bytes(data)

        refused = chsim.run("up")
        assert "Traceback" not in refused.stderr
        assert log.read_bytes() == data
        move, restore = re.findall(r"run `(.*?)`", refused.stderr)
        subprocess.run(shlex.split(move), check=True)
        chsim.records("up")
        for replica in ("r1", "r2"):
            chsim.records("sql", restore.replace("<table>", "t"), "--replica", replica)
        chsim.records("sql", "INSERT INTO t VALUES (2)", "--replica", "r2")
        for replica in ("r1", "r2"):
            rows = chsim.records("sql", "SYSTEM SYNC REPLICA t; SELECT k FROM t ORDER BY k", "--replica", replica)
            assert rows == [{"k": 1}, {"k": 2}]
    finally:
        chsim.run("down")
