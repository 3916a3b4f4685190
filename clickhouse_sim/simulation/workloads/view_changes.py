"""An operator that drops and recreates views during inserts, on one replica or on all."""

from __future__ import annotations

from clickhouse_sim.simulation.harness.client import SimulatedClient
from clickhouse_sim.simulation.harness.seen_by_views import SeenByViews
from clickhouse_sim.simulation.harness.views import ViewShape
from clickhouse_sim.simulation.harness.waiting import pause
from replica.api.commands import DropTable
from replica.server.service.server import DEFAULT_DATABASE
from replica.storage.runtime.environment import Chance


async def change_views(
    client: SimulatedClient,
    chance: Chance,
    replicas: list[str],
    times: int,
    pause_seconds: int,
    shape: ViewShape,
    seen: SeenByViews,
) -> None:
    """Repeatedly drop a view that exists or create one that does not, retrying each statement until it succeeds."""
    for _ in range(times):
        await pause(chance, pause_seconds, "pause before a view changes")
        view = chance.choose("view that changes", shape.droppable())
        for replica in chance.choose("replicas whose view changes", (replicas, *([each] for each in replicas))):
            if seen.is_there(replica, view):
                seen.dropping(replica, view)
                await client.execute_until_done(replica, _drop(shape, view))
                seen.dropped(replica, view)
            else:
                seen.creating(replica, view)
                await client.execute_until_done(replica, shape.view(view))
                seen.created(replica, view)


def _drop(shape: ViewShape, view: int) -> DropTable:
    return DropTable(DEFAULT_DATABASE, shape.view(view).table, if_exists=True, only_view=True)
