"""Simulations per second on one core, and the ratio of simulated to real time.

The standard plan has three replicas, 60 operations (52 blocks, 4 OPTIMIZE, 4 operator actions), faults and about ten
simulated minutes. CPU time is reported too, because real time depends on the machine's load.
"""

from __future__ import annotations

import logging
import time

from benchmarks.report import Row
from clickhouse_sim.simulation.model.plans import Plan
from clickhouse_sim.simulation.runners.replicated import simulate
from replica.hashing.siphash import compile_kernel

STANDARD_WORKLOAD = Plan(blocks_per_client=26, optimizes=4, interventions=4, faults=15, pause_seconds=45)

_HISTORIES = 10


def simulation() -> list[Row]:
    """The histories of a few seeds."""
    logging.disable()  # simulated servers complain as real ones do
    try:
        compile_kernel()
        simulate(1, STANDARD_WORKLOAD)
        started, worked = time.perf_counter(), time.process_time()
        reports = [simulate(seed, STANDARD_WORKLOAD) for seed in range(1, _HISTORIES + 1)]
        real, processor = time.perf_counter() - started, time.process_time() - worked
    finally:
        logging.disable(logging.NOTSET)
    simulated = sum(report.simulated_seconds for report in reports)
    shown = f"{simulated:,.0f} s simulated"
    rates = [f"{_HISTORIES} simulations, {_HISTORIES / seconds:.2f} per second" for seconds in (real, processor)]
    return [
        Row(rates[0], shown, "real time", f"{real:.1f} s", simulated / real, True),
        Row(rates[1], shown, "CPU time", f"{processor:.1f} s", simulated / processor, True),
    ]
