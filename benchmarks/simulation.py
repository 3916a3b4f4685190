"""Simulations per CPU second, and the ratio of simulated time to CPU time.

The standard plan has three replicas, 60 operations (52 blocks, 4 OPTIMIZE, 4 operator actions), faults and about ten
simulated minutes. Each release runs its own `STANDARD_WORKLOAD`, faults and invariants.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.processes import NotInstalled
from benchmarks.releases import FIRST_RELEASE, WORKING_TREE, Tree, first_release
from benchmarks.report import Row, compared
from clickhouse_sim.simulation.model.plans import Plan

STANDARD_WORKLOAD = Plan(blocks_per_client=26, optimizes=4, interventions=4, faults=15, pause_seconds=45)

_SEEDS = 10
_TARGET = 2.5
# Both releases accept these import paths.
_PROGRAM = f"""
import time
from benchmarks.simulation import STANDARD_WORKLOAD
from clickhouse_sim.simulation.history import simulate
from clickhouse_sim.simulation.reports.batch import prepare
prepare()
simulate(0, STANDARD_WORKLOAD)
started = time.process_time()
simulated = sum(simulate(seed, STANDARD_WORKLOAD).simulated_seconds for seed in range(1, {_SEEDS} + 1))
print(simulated, time.process_time() - started)
"""


def simulation() -> list[Row]:
    with TemporaryDirectory(prefix="chsim-bench-") as name, ThreadPoolExecutor() as threads:
        trees, missing = [WORKING_TREE], []
        try:
            trees.append(first_release(Path(name)))
        except NotInstalled as problem:
            missing.append(Row(f"  compared with {FIRST_RELEASE}", "", str(problem)))
        (simulated, cpu), *others = threads.map(_seconds, trees)  # at once, so that both see the same load
    theirs = _SEEDS / others[0][1] if others else None
    return [
        compared("simulations per CPU second", _SEEDS / cpu, FIRST_RELEASE, theirs, "{:.2f}", True, _TARGET),
        compared(f"simulated time of {_SEEDS} runs", simulated, "CPU time", cpu, "{:,.1f} s", True),
        *missing,
    ]


def _seconds(tree: Tree) -> list[float]:
    return [*map(float, tree.python("-c", _PROGRAM).split())]
