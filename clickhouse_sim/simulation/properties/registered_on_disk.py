"""Registered parts, which replicas fetch, are on disk; active parts, which clients read, are registered."""

from __future__ import annotations

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.api import Session
from replica.api.rows import Scan
from replica.protocol.znodes import TableZnodes
from replica.server.service.server import Server

NAME = INVARIANTS.add("registered parts are on disk")


async def check_parts_on_disk(session: Session, name: str, server: Server, table: TableZnodes) -> None:
    """A replica has what it has registered; what it shows is registered. Only outdated parts may lose their znode."""
    on_disk = [row for row in (await server.scan(Scan("system", "parts"))).to_pylist() if row["table"] == "t"]
    registered = await session.children(table.replica(name).parts)
    if missing := sorted(set(registered) - {row["name"] for row in on_disk}):
        raise PropertyBroken(NAME, f"{name} has registered parts that it does not have: {missing[:5]}")
    if unregistered := sorted({row["name"] for row in on_disk if row["active"]} - set(registered)):
        raise PropertyBroken(NAME, f"{name} has active parts that are not registered: {unregistered[:5]}")
