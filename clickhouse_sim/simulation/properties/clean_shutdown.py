"""A graceful shutdown leaves no task running.

A leftover task would run concurrently with the restarted server.
"""

from __future__ import annotations

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.world.world import World
from replica.server.service.server import Server

NAME = INVARIANTS.add("no task survives a shutdown")


async def check_stops(world: World[Server]) -> None:
    """Stop every server that runs."""
    for name in world.running:
        if left := await world.stop(name):
            raise PropertyBroken(
                NAME, f"{name} has stopped, but these tasks are still running: {', '.join(left[:5])}"
            )
