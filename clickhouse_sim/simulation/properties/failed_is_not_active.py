"""A part that failed its quorum is not active on any active replica, because its block may be inserted again."""

from __future__ import annotations

from clickhouse_sim.simulation.model.places import TableTransaction, entry_of
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.core.tree import NodeCreated, NodeDeleted
from replica.api.errors import TableIsBeingRestarted, TableIsReadOnly, UnknownTable
from replica.protocol.part_name import PartName
from replica.server.service.server import DEFAULT_DATABASE, Server

NAME = INVARIANTS.add("parts that failed their quorum are not active")


class FailedIsNotActive:
    """Ignores dropped parts: they are also marked as failed, but stay until each replica executes the DROP."""

    def __init__(self) -> None:
        self._failed: set[PartName] = set()
        self._dropped: list[PartName] = []
        self._active: dict[str, int] = {}

    def follow(self, transaction: TableTransaction) -> None:
        for change in transaction.changes:
            match change:
                case ["log", _], NodeCreated(data=data):
                    entry = entry_of(data)
                    if entry is not None and entry.drop_range is not None:
                        self._dropped.append(entry.drop_range)
                case ["quorum", "failed_parts", name], NodeCreated():
                    part = PartName.parse(name)
                    if not any(drop_range.contains(part) for drop_range in self._dropped):
                        self._failed.add(part)
                case ["quorum", "failed_parts", name], NodeDeleted():
                    self._failed.discard(PartName.parse(name))
                case ["replicas", replica, "is_active"], NodeCreated(owner=owner):
                    self._active[replica] = owner
                case ["replicas", replica, "is_active"], NodeDeleted():
                    self._active.pop(replica, None)

    def check(self, name: str, server: Server) -> None:
        """Check a replica's active parts now. A replica whose session has expired unnoticed is not active."""
        if not self._failed:
            return
        try:
            state = server.replicated_table(DEFAULT_DATABASE, "t").state
            session = state.writable_session()
        except (UnknownTable, TableIsReadOnly, TableIsBeingRestarted):
            return
        if self._active.get(name) != session.session_id:
            return
        if shown := [part.name for part in state.store.active_parts() if part.name in self._failed]:
            raise PropertyBroken(NAME, f"part {shown[0]} is active on {name} although it failed its quorum")
