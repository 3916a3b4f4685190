"""The mutation plans hold and are reproducible, although they call the SQL engine."""

import pytest

from clickhouse_sim.simulation.properties.mutations.row_model import PART_MUTATED
from clickhouse_sim.simulation.runners.registry import ALL_PLANS, play


@pytest.mark.slow
@pytest.mark.parametrize("name", ["mutating", "mutating-plain"])
def test_parts_are_mutated_as_in_the_model(name):
    report = play(1, ALL_PLANS[name])
    assert report.sometimes[PART_MUTATED]
    assert play(1, ALL_PLANS[name]) == report
