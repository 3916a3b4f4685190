"""Short simulations of every plan: one seed by default, and more in the exhaustive tests."""

from __future__ import annotations

from dataclasses import replace

import pytest

from clickhouse_sim.simulation.ingest.dedupe_scenario import IN_MEMORY
from clickhouse_sim.simulation.ingest.partition_log_scenario import STANDARD
from clickhouse_sim.simulation.model.plans import PLAIN, PLANS, Plan
from clickhouse_sim.simulation.runners.runner import simulate

pytestmark = [
    pytest.mark.timeout(3600),
    pytest.mark.parametrize(
        "seeds", [range(1, 2), pytest.param(range(2, 16), marks=pytest.mark.exhaustive)], ids=["one", "many"]
    ),
]


def shortened(plan: Plan) -> Plan:
    fewer = {
        name: getattr(plan, name) // 4 for name in ("partition_commands", "view_changes", "member_changes", "reads")
    }
    return replace(plan, blocks_per_client=8 // plan.clients, optimizes=1, interventions=2, faults=6, **fewer)


@pytest.mark.parametrize(
    "name", [name if name == "standard" else pytest.param(name, marks=pytest.mark.slow) for name in PLANS]
)
def test_short_histories_of_replicas_hold(name: str, seeds: range) -> None:
    for seed in seeds:
        simulate(seed, shortened(PLANS[name]))


def test_short_histories_of_a_plain_table_hold(seeds: range) -> None:
    for seed in seeds:
        simulate(seed, replace(PLAIN, blocks_per_client=5, statements=10, faults=8))


def test_the_identity_gateway_and_the_partition_log_hold(seeds: range) -> None:
    for seed in range(4 * seeds.start - 3, 4 * seeds.stop - 3):
        simulate(seed, IN_MEMORY)
    for seed in seeds:
        simulate(seed, STANDARD)
