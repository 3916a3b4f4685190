"""Print the trace hash of seed 1 of some plans, which run in the given order.

Usage: `python histories_of_plans.py JUNK forwards|backwards PLAN…`. JUNK objects are made first, to vary the heap.
"""

from __future__ import annotations

import json
import logging
import sys

from clickhouse_sim.simulation.ingest.dedupe_scenario import simulate_dedupe
from clickhouse_sim.simulation.ingest.partition_log_scenario import simulate_partition_log
from clickhouse_sim.simulation.model.plans import PLANS
from clickhouse_sim.simulation.runners.non_replicated import simulate_plain
from clickhouse_sim.simulation.runners.replicated import simulate


def trace_of(plan: str) -> str:
    if plan == "plain":
        return simulate_plain(1).trace_hash
    if plan == "dedupe":
        return str(simulate_dedupe(1))
    if plan == "partition log":
        return str(simulate_partition_log(1))
    return simulate(1, PLANS[plan]).trace_hash


def main(junk: str, order: str, *plans: str) -> None:
    logging.disable()
    kept = [object() for _ in range(int(junk))]
    print(json.dumps({plan: trace_of(plan) for plan in (plans if order == "forwards" else reversed(plans))}))
    del kept


if __name__ == "__main__":
    main(*sys.argv[1:])
