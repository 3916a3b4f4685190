"""The plan with merging engines and TTL holds and is reproducible, although it calls the SQL engine."""

from dataclasses import replace

import pytest

from clickhouse_sim.simulation.model.plans import ENGINES
from clickhouse_sim.simulation.properties.mutations.merging_model import COMBINED, EMPTIED, EXPIRED, TTL_MERGE
from clickhouse_sim.simulation.runners.runner import simulate


@pytest.mark.exhaustive
def test_each_engine_follows_the_model():
    reports = [simulate(seed, plan) for seed, plan in enumerate(ENGINES[::2])]
    for event in (COMBINED, EMPTIED, EXPIRED, TTL_MERGE):
        assert any(report.sometimes[event] for report in reports), event


@pytest.mark.slow
@pytest.mark.parametrize(
    "plan",
    [
        replace(ENGINES[2], blocks_per_client=2, mutations=1, faults=2),
        pytest.param(ENGINES[2], marks=pytest.mark.exhaustive),
    ],
    ids=["short", "whole"],
)
def test_one_engine_follows_the_model_reproducibly(plan):
    assert simulate(1, plan) == simulate(1, plan)
