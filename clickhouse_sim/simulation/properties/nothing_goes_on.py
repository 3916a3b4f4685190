"""A server that stops in good order leaves no task behind, and no exception is lost on the way.

What a stopped server still did would happen beside its next life.
"""

from __future__ import annotations

from clickhouse_sim.simulation.properties import no_unhandled_exception
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.world.world import World
from replica.service.server import Server

NO_UNHANDLED_EXCEPTION = no_unhandled_exception.NAME
NAME = "a server that stops leaves nothing behind"


async def check_stops(world: World[Server]) -> None:
    """Stop every server that runs."""
    for name in world.running:
        if left := await world.stop(name):
            raise PropertyBroken(NAME, f"{name} has stopped, and these tasks of it go on: {', '.join(left[:5])}")
