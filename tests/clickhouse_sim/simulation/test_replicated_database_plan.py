"""The plan `replicated-database` passes, and reaches the cases that its invariants are about."""

from __future__ import annotations

import json

import pytest

from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.properties import database_log
from clickhouse_sim.simulation.reports.run_folder import VERDICT, write_run
from clickhouse_sim.simulation.reports.verdict import judge
from clickhouse_sim.simulation.runners.registry import ALL_PLANS
from clickhouse_sim.simulation.runners.runner import simulate
from clickhouse_sim.simulation.world.tape import Tape

PLAN = ALL_PLANS["replicated-database"]


def test_a_seed_is_reproducible() -> None:
    assert simulate(1, PLAN) == simulate(1, PLAN)


def test_a_failed_run_is_saved(monkeypatch, tmp_path):
    async def fail(_log):
        raise OSError("a defect")

    monkeypatch.setattr(database_log.DatabaseLog, "check_at_rest", fail)
    tape, recording = Tape(1), Recording()
    verdict = judge(1, PLAN, tape=tape, recording=recording)
    write_run(tmp_path / "run", "seed 1", (1, "replicated-database"), tape, verdict, recording)
    saved = json.loads((tmp_path / "run" / VERDICT).read_text())
    assert saved["message"] == "OSError: a defect"
    assert saved["report"]["sometimes"] == verdict.report.sometimes != {}


@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_the_common_states_are_reached() -> None:
    """The first seeds suffice until the protocol changes."""
    missing = set(database_log.NAMES) - {database_log.SKIPPED}  # one seed in fifty
    for seed in (1, 4, 5, 8, 17, *range(50, 600)):
        missing -= simulate(seed, PLAN).sometimes.keys()
        if not missing:
            break
    assert not missing
