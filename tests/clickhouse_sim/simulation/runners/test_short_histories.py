"""A few hundred seeds, each with a short history of a plan: few operations and faults, all properties.

Long ones are what `chsim simulate --seeds` is for.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from clickhouse_sim.simulation.ingest.dedupe_scenario import simulate_dedupe
from clickhouse_sim.simulation.ingest.partition_log_scenario import simulate_partition_log
from clickhouse_sim.simulation.model.plans import PLAIN, PLANS, Plan
from clickhouse_sim.simulation.runners.non_replicated import simulate_plain
from clickhouse_sim.simulation.runners.replicated import simulate

SEEDS = range(1, 16)


def shortened(plan: Plan) -> Plan:
    fewer = {
        name: getattr(plan, name) // 4 for name in ("partition_commands", "view_changes", "member_changes", "reads")
    }
    return replace(plan, blocks_per_client=8 // plan.clients, optimizes=1, interventions=2, faults=6, **fewer)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", PLANS)
def test_short_histories_of_replicas_hold(name: str) -> None:
    for seed in SEEDS:
        simulate(seed, shortened(PLANS[name]))


@pytest.mark.timeout(600)
def test_short_histories_of_a_plain_table_hold() -> None:
    for seed in SEEDS:
        simulate_plain(seed, replace(PLAIN, blocks_per_client=5, statements=10, faults=8))


@pytest.mark.timeout(600)
def test_the_identity_gateway_and_the_partition_log_hold() -> None:
    for seed in range(1, 61):
        simulate_dedupe(seed)
    for seed in SEEDS:
        simulate_partition_log(seed)
