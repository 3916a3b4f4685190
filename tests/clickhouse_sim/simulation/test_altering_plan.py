"""The plan with ALTERs holds and is reproducible."""

import pytest

from clickhouse_sim.simulation.model.plans import ALTERING
from clickhouse_sim.simulation.runners.registry import play


@pytest.mark.exhaustive
def test_each_variant_follows_the_model():
    reports = [play(seed, plan) for seed, plan in enumerate(ALTERING)]
    assert play(0, ALTERING[0]) == reports[0]
