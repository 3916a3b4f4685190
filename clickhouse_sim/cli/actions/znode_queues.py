"""The rows and notes of `chsim queue` that come from znodes."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress

from clickhouse_sim.inspector.diagnosis.diagnosis import source_findings, unregistered
from clickhouse_sim.inspector.diagnosis.table_checks import unreadable
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.pending_quorums import PendingQuorum, pending_quorums
from clickhouse_sim.inspector.sources.readers import NotRecorded, SnapshotReader
from clickhouse_sim.inspector.sources.snapshot import Row, Snapshot


def queue_rows(table: Table, replica: Replica) -> Iterator[Row]:
    for each in replica.queue:
        reported = replica.reported(each)
        yield {
            **(reported or {}),
            "replica": replica.name,
            "table": table.path,
            "node_name": each.znode,
            "type": each.type or each.problem,
            "new_part_name": each.new_part,
            "source_replica": each.entry.source_replica if each.entry else "",
            "told_by": "replica" if reported else "znodes",
        }


def queue_note(table: Table, replica: Replica, state: str = "") -> str:
    """`state` is what is known about the replica's process, such as `is paused`."""
    state = state or {True: "is active", False: "is not active", None: "is in an unknown state"}[replica.is_active]
    uncopied = "unknown" if replica.log_pointer is None or table.node("log").gap else len(replica.uncopied)
    without = "" if replica.server else ", without attempt counts or postpone reasons"
    return (
        f"{replica.name} {state}{' and marked as lost' * replica.is_lost}: its queue of {table.path} is read from "
        f"znodes{without}. Log entries not yet copied: {uncopied}."
    )


def unread_notes(snapshot: Snapshot, tables: list[Table]) -> list[str]:
    found = [*source_findings(snapshot), *(each for table in tables for each in unreadable(table))]
    return [each.evidence for each in found]


def unregistered_notes(snapshot: Snapshot, tables: list[Table], replica: str | None) -> list[str]:
    return [each.evidence for each in unregistered(snapshot, tables) if replica in (None, each.replica)]


def empty_note(replicas: list[Replica], is_everything_read: bool) -> str:
    """Empty queues are good news only if every replica is copying the log."""
    if not is_everything_read:
        return "No queue entries were found, but not everything could be read."
    if any(each.uncopied or each.is_lost or not each.is_active for each in replicas):
        return "Not all replicas are active and up to date, although nothing is queued. See `chsim why`."
    return "The queues are empty."


def quorums_of(table: Table) -> list[PendingQuorum]:
    with suppress(NotRecorded, ValueError):  # `unread_notes` reports these znodes
        if table.quorums:
            return asyncio.run(pending_quorums(SnapshotReader(table.snapshot), table.path))
    return []
