"""Print the report, with its trace hash, of seed 1 of some plans, which run in the given order.

Usage: `python histories_of_plans.py JUNK forwards|backwards PLAN…`. JUNK objects are made first, to vary the heap.
"""

from __future__ import annotations

import json
import logging
import sys

from clickhouse_sim.simulation.runners.registry import ALL_PLANS
from clickhouse_sim.simulation.runners.runner import simulate


def main(junk: str, order: str, *plans: str) -> None:
    logging.disable()
    kept = [object() for _ in range(int(junk))]
    print(
        json.dumps(
            {plan: str(simulate(1, ALL_PLANS[plan])) for plan in (plans if order == "forwards" else reversed(plans))}
        )
    )
    del kept


if __name__ == "__main__":
    main(*sys.argv[1:])
