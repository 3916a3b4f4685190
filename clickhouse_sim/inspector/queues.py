"""The rows and notes of `chsim queue` that come from znodes.

The diagnosis is slow to import, so it is imported only when there is something for it to explain.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress

from clickhouse_sim.inspector.model.servers import are_all_registered
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.pending_quorums import PendingQuorum, pending_quorums
from clickhouse_sim.inspector.sources.readers import NotRecorded, SnapshotReader
from clickhouse_sim.inspector.sources.snapshot import Row, Snapshot


def queue_rows(table: Table, replica: Replica) -> Iterator[Row]:
    for queued in replica.queue:
        reported = replica.reported(queued)
        yield {
            **(reported or {}),
            "replica": replica.name,
            "table": table.path,
            "node_name": queued.znode,
            "type": queued.type or queued.problem,
            "new_part_name": queued.new_part,
            "source_replica": queued.entry.source_replica if queued.entry else "",
            "told_by": "replica" if reported else "znodes",
        }


def queue_note(table: Table, replica: Replica, state: str = "") -> str:
    """`state` is what is known about the replica's process, such as `is paused`."""
    state = state or {True: "is active", False: "is not active", None: "is in an unknown state"}[replica.is_active]
    if replica.is_lost:
        state += " and marked as lost"
    uncopied = "unknown" if replica.log_pointer is None or table.node("log").gap else len(replica.uncopied)
    without = "" if replica.server else ", without attempt counts or postpone reasons"
    return (
        f"{replica.name} {state}: its queue of {table.path} is read from "
        f"znodes{without}. Log entries not yet copied: {uncopied}."
    )


def unread_notes(snapshot: Snapshot, tables: list[Table]) -> list[str]:
    has_gaps = any(table.gaps for table in tables) or any(server.error for server in snapshot.servers)
    if snapshot.tables and not snapshot.unsearched and not has_gaps:
        return []
    from clickhouse_sim.inspector.diagnosis.diagnosis import source_findings
    from clickhouse_sim.inspector.diagnosis.replicas.table_checks import unreadable

    found = [*source_findings(snapshot), *(finding for table in tables for finding in unreadable(table))]
    return [finding.evidence for finding in found]


def unregistered_notes(snapshot: Snapshot, tables: list[Table], replica: str | None) -> list[str]:
    if are_all_registered(snapshot, tables):
        return []
    from clickhouse_sim.inspector.diagnosis.facts.inventory import Inventory
    from clickhouse_sim.inspector.diagnosis.recovery.restores import unregistered
    from clickhouse_sim.inspector.diagnosis.remedies.rule import Rule

    return [
        finding.evidence
        for finding in unregistered(Rule(Inventory(snapshot, tables)))
        if replica in (None, finding.replica)
    ]


def is_copying_log(replica: Replica) -> bool:
    return bool(replica.is_active) and not replica.is_lost and not replica.uncopied


def empty_note(replicas: list[Replica], is_everything_read: bool) -> str:
    """Empty queues are good news only if every replica is copying the log."""
    if not is_everything_read:
        return "No queue entries were found, but not everything could be read."
    if not all(map(is_copying_log, replicas)):
        return "Not all replicas are active and up to date, although nothing is queued. See `chsim why`."
    return "The queues are empty."


def quorums_of(table: Table) -> list[PendingQuorum]:
    with suppress(NotRecorded, ValueError):  # `unread_notes` reports these znodes
        if table.quorums:
            return asyncio.run(pending_quorums(SnapshotReader(table.snapshot), table.path))
    return []
