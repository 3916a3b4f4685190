"""Prints the trace hash of some seeds of every plan, and of the scenarios of ingest, in the order that is asked for.

`python histories_of_plans.py JUNK forwards|backwards SEED…`; the junk is so many objects made before, for another
heap.
"""

from __future__ import annotations

import json
import logging
import sys
from collections.abc import Callable

from clickhouse_sim.simulation.ingest.dedupe_scenario import simulate_dedupe
from clickhouse_sim.simulation.ingest.partition_log_scenario import simulate_partition_log
from clickhouse_sim.simulation.model.plans import PLANS
from clickhouse_sim.simulation.runners.non_replicated import simulate_plain
from clickhouse_sim.simulation.runners.replicated import simulate


def _plays(seed: int) -> dict[str, Callable[[], str]]:
    plays: dict[str, Callable[[], str]] = {
        f"{name} {seed}": lambda plan=plan: simulate(seed, plan).trace_hash for name, plan in PLANS.items()
    }
    plays[f"plain {seed}"] = lambda: simulate_plain(seed).trace_hash
    plays[f"dedupe {seed}"] = lambda: str(simulate_dedupe(seed))
    plays[f"partition log {seed}"] = lambda: str(simulate_partition_log(seed))
    return plays


def main(junk: str, order: str, *seeds: str) -> None:
    logging.disable()
    kept = [object() for _ in range(int(junk))]
    plays = [play for seed in seeds for play in _plays(int(seed)).items()]
    told = {name: play() for name, play in (plays if order == "forwards" else reversed(plays))}
    print(json.dumps(dict(sorted(told.items()))))
    del kept


if __name__ == "__main__":
    main(*sys.argv[1:])
