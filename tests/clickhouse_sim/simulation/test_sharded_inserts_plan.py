"""The plan `sharded-inserts` passes, and reaches the cases that its invariants are about."""

from __future__ import annotations

import pytest

from clickhouse_sim.simulation.runners import sharded_inserts
from clickhouse_sim.simulation.runners.registry import ALL_PLANS
from clickhouse_sim.simulation.runners.runner import simulate


@pytest.mark.slow
def test_rows_reach_their_shards_under_faults() -> None:
    reached = {name for seed in (2, 3) for name in simulate(seed, ALL_PLANS["sharded-inserts"]).sometimes}
    assert reached >= {sharded_inserts.RESENT, sharded_inserts.SURVIVED}
