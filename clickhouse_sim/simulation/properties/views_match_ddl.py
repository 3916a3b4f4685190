"""A replica has exactly the views that were created on it and not dropped since."""

from __future__ import annotations

from clickhouse_sim.simulation.harness.seen_by_views import SeenByViews
from clickhouse_sim.simulation.harness.views import ViewShape
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from replica.api.commands import ListTables
from replica.server.service.server import Server

NAME = INVARIANTS.add("views match CREATE and DROP")


async def check_views(name: str, server: Server, shape: ViewShape, seen: SeenByViews) -> None:
    """On one replica, when every statement about a view was answered."""
    listed = {row["name"] for row in await server.execute(ListTables()) if row["engine"] == "MaterializedView"}
    expected = {shape.view(view).table for view in range(len(shape.views)) if seen.is_there(name, view)}
    if listed != expected:
        raise PropertyBroken(NAME, f"{name} has the views {sorted(listed)}, expected {sorted(expected)}")
