"""Simulations per CPU second, and the ratio of simulated time to CPU time.

The standard plan has three replicas, 60 operations (52 blocks, 4 OPTIMIZE, 4 operator actions), faults and about ten
simulated minutes.
"""

from __future__ import annotations

import time

from benchmarks.report import Row, compared
from clickhouse_sim.simulation.model.plans import Plan
from clickhouse_sim.simulation.reports.batch import silence
from clickhouse_sim.simulation.runners.runner import simulate

_PLAN = Plan(blocks_per_client=26, optimizes=4, interventions=4, faults=15, pause_seconds=45)
_SEEDS = 10


def simulation() -> list[Row]:
    silence()
    simulate(0, _PLAN)  # a warm-up
    started = time.process_time()
    simulated = sum(simulate(seed, _PLAN).simulated_seconds for seed in range(1, _SEEDS + 1))
    cpu = time.process_time() - started
    return [
        Row("simulations per CPU second", f"{_SEEDS / cpu:.2f}"),
        compared(f"simulated time of {_SEEDS} runs", simulated, "CPU time", cpu, "{:,.1f} s", True),
    ]
