"""Ctrl-C ends a command at a moment when nothing is torn."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from clickhouse_sim.simulation.world.loop import run
from clickhouse_sim.simulation.world.tape import Tape

CHSIM = [sys.executable, "-m", "clickhouse_sim"]


def test_simulated_tasks_are_cancelled_and_come_to_their_end() -> None:
    steps = []

    async def main() -> None:
        signal.raise_signal(signal.SIGINT)
        try:
            await asyncio.sleep(1)
        except asyncio.CancelledError:
            await asyncio.sleep(1)
            steps.append("cleaned up")

    with pytest.raises(KeyboardInterrupt):
        run(main(), Tape(1))
    assert steps == ["cleaned up"]


@pytest.mark.parametrize("end", [signal.SIGINT, signal.SIGKILL])
@pytest.mark.slow
def test_no_worker_outlives_its_batch(end: signal.Signals) -> None:
    command = [*CHSIM, "simulate", "--plan", "dedupe", "--seeds", "1..1000000000", "--jobs", "2"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, start_new_session=True) as batch:
        progress = batch.stderr.readline()
        (os.killpg if end is signal.SIGINT else os.kill)(batch.pid, end)
        said = batch.stderr.read()  # ends when no worker holds it open any more
    assert progress.startswith("50 of")
    if end is signal.SIGINT:
        assert batch.returncode == 130
        assert " seeds, 0 failed\nReached" in said
        assert "Traceback" not in said


def test_the_filter_writes_what_it_has_claimed(tmp_path: Path) -> None:
    events = tmp_path / "events.jsonl"
    events.write_text("".join(f'{{"id":"{number}"}}\n' for number in range(30_000)))
    command = [*CHSIM, "dedupe", str(events), "--ledger", str(tmp_path / "ledger"), "--capacity", "30000"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as first:
        passed = first.stdout.readline()
        with pytest.raises(subprocess.TimeoutExpired):
            first.wait(0.5)  # the pipe is full
        first.send_signal(signal.SIGINT)
        passed += first.stdout.read()
    assert first.returncode == 130
    assert passed + subprocess.run(command, capture_output=True, check=True).stdout == events.read_bytes()
