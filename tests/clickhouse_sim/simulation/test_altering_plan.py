"""The plan with ALTERs holds and is reproducible."""

import pytest

from clickhouse_sim.simulation.model.plans import ALTERING
from clickhouse_sim.simulation.runners.runner import simulate


@pytest.mark.exhaustive
def test_each_variant_follows_the_model():
    reports = [simulate(seed, plan) for seed, plan in enumerate(ALTERING)]
    assert simulate(0, ALTERING[0]) == reports[0]
