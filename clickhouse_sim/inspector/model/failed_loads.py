"""Tables that a running server has failed to load (AsyncLoader.cpp).

With async_load_databases, the server starts without them. Their replicas are inactive, as if it were down.
"""

from __future__ import annotations

from typing import NamedTuple

from clickhouse_sim.inspector.model.entries import outermost
from clickhouse_sim.inspector.model.table import Absence, Replica, Table
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import Row, Snapshot

LOAD_FAILED = "table-load-failed"
BROKEN_PARTS = "too-many-broken-parts"

_BROKEN_PARTS_ERROR = "broken parts to remove"  # MergeTreeData.cpp, for both their number and their size


class FailedLoad(NamedTuple):
    """`place` is None if the table is not replicated or not selected, or if several replicas could be meant."""

    server: str
    name: TableName
    error: str
    place: tuple[Table, Replica] | None

    @property
    def evidence(self) -> str:
        where = self.place[1].name if self.place else self.server
        return f"{where} runs, but has failed to load {'.'.join(self.name)}. It reports: {self.error.rstrip('.')}."


def failed_loads(snapshot: Snapshot, tables: list[Table]) -> list[FailedLoad]:
    return [
        FailedLoad(report.name, (row["database"], row["table"]), row["error"], _place(row, tables))
        for report in snapshot.servers
        for row in report.not_loaded
    ]


def mark_failed_loads(snapshot: Snapshot, tables: list[Table]) -> None:
    """Set `absence` of the replicas that have failed to load."""
    for load in failed_loads(snapshot, tables):
        if load.place is None:
            continue
        table, replica = load.place
        if _BROKEN_PARTS_ERROR not in load.error:
            replica.absence = Absence(LOAD_FAILED, load.evidence)
        elif _can_fetch_everything(table, replica):
            replica.absence = Absence(BROKEN_PARTS, f"{load.evidence} Other replicas have all its registered parts.")
        else:
            replica.absence = Absence(LOAD_FAILED, f"{load.evidence} Some of its parts may be on no other replica.")


def _place(row: Row, tables: list[Table]) -> tuple[Table, Replica] | None:
    """Return the only inactive replica that has the table's name and the server's macro, if there is such a macro."""
    places = [
        (table, replica)
        for table in tables
        for replica in table.replicas
        if replica.table_name == (row["database"], row["table"]) and row["replica"] in ("", replica.name)
        if replica.is_active is False and not replica.server
    ]
    return places[0] if len(places) == 1 else None


def _can_fetch_everything(table: Table, replica: Replica) -> bool:
    """Return whether each of the replica's parts is within one that a working replica has on its disk."""
    on_disks = outermost(
        part
        for other in table.replicas
        if other.is_working and other.server
        for part, row in other.server.active_parts.items()
        if row["rows"] and other.has(part)
    )
    return replica.is_complete and all(map(on_disks.containing, replica.parts))
