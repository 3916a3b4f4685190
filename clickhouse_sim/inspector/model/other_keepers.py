"""Recognize the servers that have left their replicas in this Keeper behind, and work with another one.

A writable table without a session here is not enough: a server takes a moment to notice that its session has expired.
One table must also show that it has gone on without these znodes. All tables of a server share its Keeper, so that
decides for its idle tables too.
"""

from __future__ import annotations

from clickhouse_sim.inspector.model.table import Replica, ServerState, Table

_NOTICING_SECONDS = 120  # four times the default session timeout


def mark_other_keepers(tables: list[Table]) -> None:
    """Set `Replica.has_other_keeper`."""
    suspects = [
        (table, replica, replica.server)
        for table in tables
        for replica in table.replicas
        if replica.server and replica.is_active is False and not replica.server.status["is_readonly"]
        if not table.snapshot.is_unsettled(table.path, replica.name)
    ]
    servers = {state.server for table, replica, state in suspects if _has_gone_on(table, replica, state)}
    for _, replica, state in suspects:
        replica.has_other_keeper = state.server in servers


def _has_gone_on(table: Table, replica: Replica, state: ServerState) -> bool:
    """A replica registers each part before it becomes active, and copies each log entry at once."""
    if not replica.is_complete or "" in table.changed(replica):
        return False
    if any(row["rows"] and part not in replica.registered for part, row in state.active_parts.items()):
        return True
    is_behind = any(table.age(entry.time) > _NOTICING_SECONDS for entry in replica.uncopied)
    return is_behind and state.parts is not None and not state.status["is_session_expired"]
