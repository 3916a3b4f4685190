"""A view's output for a block is in its target exactly once for each time the view accepted the block.

An insert is acknowledged only after it has passed through all views of that replica. A retry that the source table
deduplicates must therefore complete any missing view output without duplicating it. Blocks inserted while a view does
not exist do not reach its target. With materialized_views_ignore_errors, a failed view may lack the block.
"""

from __future__ import annotations

from collections import Counter

from clickhouse_sim.simulation.harness.seen_by_views import SeenByViews
from clickhouse_sim.simulation.harness.views import ViewShape
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from replica.api.rows import Scan
from replica.server.service.server import DEFAULT_DATABASE, Server

NAME = INVARIANTS.add("view output is stored exactly once")


async def check_derived_once(name: str, server: Server, shape: ViewShape, seen: SeenByViews) -> None:
    """On one replica: what views must have seen is there once for each token, of other blocks at most what they can
    have seen.

    The windows of the targets must hold all that was tried. The rows are recomputed from the blocks' numbers.
    """
    for target in shape.targets:
        rows = (await server.scan(Scan(DEFAULT_DATABASE, target))).select(["k", "v", "n"]).to_pylist()
        found = Counter((row["k"], row["v"].decode(), row["n"]) for row in rows)
        way = shape.way_to(target)
        if missing := shape.rows(target, seen.at_least(f"{DEFAULT_DATABASE}.{target}", way)) - found:
            raise PropertyBroken(NAME, f"{name}: view target {target} is missing rows: {sorted(missing)[:5]}")
        if surplus := found - shape.rows(target, seen.at_most(way)):
            raise PropertyBroken(NAME, f"{name}: view target {target} has extra rows: {sorted(surplus)[:5]}")
