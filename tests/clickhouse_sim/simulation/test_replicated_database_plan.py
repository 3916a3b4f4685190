"""The plan `replicated-database` passes, and reaches the cases that its invariants are about."""

from __future__ import annotations

import pytest

from clickhouse_sim.simulation.properties import database_log
from clickhouse_sim.simulation.runners.registry import ALL_PLANS, play

PLAN = ALL_PLANS["replicated-database"]


def test_a_seed_is_reproducible() -> None:
    assert play(1, PLAN) == play(1, PLAN)


@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_the_common_states_are_reached() -> None:
    """The first seeds suffice until the protocol changes."""
    missing = set(database_log.NAMES) - {database_log.SKIPPED}  # one seed in fifty
    for seed in (1, 4, 5, 8, 17, *range(50, 600)):
        missing -= play(seed, PLAN).sometimes.keys()
        if not missing:
            break
    assert not missing
