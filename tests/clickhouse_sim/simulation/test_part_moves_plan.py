"""The plan `part-moves` passes, and reaches the cases that its invariants are about."""

from __future__ import annotations

import pytest

from clickhouse_sim.simulation.runners import part_moves
from clickhouse_sim.simulation.runners.registry import ALL_PLANS
from clickhouse_sim.simulation.runners.runner import simulate


@pytest.mark.slow
def test_moves_finish_and_roll_back_under_faults() -> None:
    reached = {name for seed in (5, 6) for name in simulate(seed, ALL_PLANS["part-moves"]).sometimes}
    assert reached >= {part_moves.MOVED, part_moves.ROLLED_BACK, part_moves.MERGE_REFUSED}
