"""Closed standard streams: refused with a sentence, before anything is done."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT


@pytest.mark.sample(3)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "redirection", "name"),
    [
        ("dedupe -", "<&-", "standard input"),
        ("dedupe -", ">&-", "standard output"),
        ("dedupe - --ledger seen --capacity 5", ">&-", "standard output"),
        ("broker push q -", "<&-", "standard input"),
        ("sql", "<&-", "standard input"),
        ("insert t - --input-format jsonl", "<&-", "standard input"),
        ("simulate --seed 1", ">&-", "standard output"),
    ],
)
def test_a_closed_stream_is_refused(arguments: str, redirection: str, name: str, tmp_path: Path) -> None:
    command = f'echo "{{}}" | {sys.executable} -m clickhouse_sim {arguments} {redirection}'
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    done = subprocess.run(["bash", "-c", command], cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert "Traceback" not in done.stderr
    if "insert" in arguments:  # which looks for its cluster first
        assert done.returncode == 69
        return
    assert (done.returncode, done.stdout) == (1, "")
    assert f"Error: {name} is closed" in done.stderr
    assert not list(tmp_path.iterdir())
