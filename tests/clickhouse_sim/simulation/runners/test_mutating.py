"""The mutation plans hold and are reproducible, although they call the SQL engine."""

import pytest

from clickhouse_sim.simulation.properties.mutations.row_model import PART_MUTATED
from clickhouse_sim.simulation.runners.mutating import WIDE_PART_MUTATED
from clickhouse_sim.simulation.runners.registry import ALL_PLANS
from clickhouse_sim.simulation.runners.runner import simulate


@pytest.mark.sample(1)
@pytest.mark.slow
@pytest.mark.parametrize("name", ["mutating", "mutating-plain"])
def test_parts_are_mutated_as_in_the_model(name):
    reports = [simulate(seed, ALL_PLANS[name]) for seed in (1, 2, 3)]
    busiest = max(reports, key=lambda report: report.sometimes[PART_MUTATED])
    assert busiest.sometimes[PART_MUTATED]
    assert busiest.sometimes[WIDE_PART_MUTATED]
    assert simulate(busiest.seed, ALL_PLANS[name]) == busiest


@pytest.mark.exhaustive
def test_rows_survive_table_statements():
    events = {
        event
        for seed in (1, 2, 3)
        for event, times in simulate(seed, ALL_PLANS["table-statements"]).sometimes.items()
        if times
    }
    assert {"a table was detached", "a table was renamed"} <= events
