"""Describe the replication queue of each replica: its entries, their pools and states, and why it may be behind.

The log pointer and the entries are znodes. Only a server knows its pools, what runs, and why an entry waits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

from clickhouse_sim.inspector.model.table import Replica, ServerState, Table
from clickhouse_sim.inspector.pending_quorums import PendingQuorum, pending_quorums
from clickhouse_sim.inspector.sources.readers import NotRecorded, SnapshotReader
from clickhouse_sim.inspector.sources.snapshot import Row
from replica.protocol.log_entry import EntryType
from replica.protocol.pool_kinds import POOL_METRICS, PoolKind, pool_of

_ENTRY_TYPES = frozenset(EntryType)


class Slots(NamedTuple):
    """The slots of a pool, which all tables of a server share."""

    used: int | None = None
    size: int | None = None


@dataclass(frozen=True, slots=True)
class ReplicaQueue:
    """One replica of one table. An entry has those columns of system.replication_queue that are known.

    It also has the keys `replica`, `table`, `told_by`, `pool` and `state`.
    """

    table: str
    path: str
    replica: str
    log_pointer: int | None
    uncopied: int  # log entries from the pointer on
    slots: Mapping[PoolKind, Slots]
    entries: Sequence[Mapping[str, Any]]
    is_complete: bool = True  # false if the queue could not be read

    @property
    def is_idle(self) -> bool:
        return self.is_complete and not self.entries and not self.uncopied


def queue_from_server(state: ServerState, registered: Replica | None) -> ReplicaQueue:
    """Return the queue that the server has in memory. The log pointer is known only if it is `registered`."""
    name = ".".join(state.table_name)
    rows = ({**row, "replica": state.server, "table": name, "told_by": "replica"} for row in state.queue.values())
    return ReplicaQueue(
        table=name,
        path=state.status["zookeeper_path"],
        replica=state.server,
        log_pointer=registered.log_pointer if registered else None,
        uncopied=len(registered.uncopied) if registered else 0,
        slots=_slots(state),
        entries=_with_pool_and_state(rows, _fetched_parts(state), may_run=True),
    )


def queue_from_znodes(table: Table, replica: Replica, *, is_halted: bool = False) -> ReplicaQueue:
    """Return the queue in the znodes, with what its server reports. `is_halted`: its process is stopped or paused."""
    may_run = replica.is_active is not False and not is_halted  # `is_active` outlives a killed server
    fetched = _fetched_parts(replica.server) if replica.server and table.is_chsim(replica) else set()
    return ReplicaQueue(
        table=table.name,
        path=table.path,
        replica=replica.name,
        log_pointer=replica.log_pointer,
        uncopied=len(replica.uncopied),
        slots=_slots(replica.server) if replica.server else {},
        entries=_with_pool_and_state(_rows_from_znodes(table, replica), fetched, may_run=may_run),
        is_complete=table.is_queue_known(replica),
    )


def _slots(state: ServerState) -> dict[PoolKind, Slots]:
    """Return the pools that the server's release reports."""
    return {
        pool: Slots(state.metrics[names.used], state.metrics.get(names.size))
        for pool, names in POOL_METRICS.items()
        if names.used in state.metrics
    }


def _fetched_parts(state: ServerState) -> set[str]:
    return {part for part, row in state.running.items() if row["is_fetch"]}


def _with_pool_and_state(rows: Iterable[Row], fetched_parts: set[str], *, may_run: bool) -> list[Row]:
    """Add the keys `pool` and `state` to each entry. Either is None if it is unknown."""
    entries = []
    for row in rows:
        pool = pool_of(row["type"]) if row["type"] in _ENTRY_TYPES else None
        state = None
        if row.get("is_currently_executing"):
            state = "running"
            if pool is PoolKind.MERGE and row["new_part_name"] in fetched_parts:
                pool = PoolKind.FETCH  # in the model, a merge that downloads its result changes pools
        elif row["told_by"] == "replica" or not may_run:
            state = "waiting"
        entries.append({**row, "pool": pool, "state": state})
    return entries


def _rows_from_znodes(table: Table, replica: Replica) -> Iterator[Row]:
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


# --- notes ---------------------------------------------------------------------------------------------------


def queue_note(table: Table, replica: Replica, state: str = "") -> str:
    """Explain a queue that was read from znodes. `state` describes the replica's process, as in `is paused`."""
    state = state or {True: "is active", False: "is not active", None: "is in an unknown state"}[replica.is_active]
    if replica.is_lost:
        state += " and marked as lost"
    uncopied = "unknown" if replica.log_pointer is None or table.node("log").gap else len(replica.uncopied)
    without = "" if replica.server else ", without attempt counts or postpone reasons"
    return (
        f"{replica.name} {state}: its queue of {table.path} is read from "
        f"znodes{without}. Log entries not yet copied: {uncopied}."
    )


def is_copying_log(replica: Replica) -> bool:
    return bool(replica.is_active) and not replica.is_lost and not replica.uncopied


def empty_note(replicas: list[Replica], is_everything_read: bool) -> str:
    """Describe a listing without entries. That is good news only if every replica is copying the log."""
    if not is_everything_read:
        return "No queue entries were found, but not everything could be read."
    if not all(map(is_copying_log, replicas)):
        return "Not all replicas are active and up to date, although nothing is queued. See `chsim why`."
    return "The queues are empty."


def _pending_quorums(table: Table) -> list[PendingQuorum]:
    with suppress(NotRecorded, ValueError):  # `unread_notes` reports these znodes
        if table.quorums:
            return asyncio.run(pending_quorums(SnapshotReader(table.snapshot), table.path))
    return []


def quorum_notes(tables: list[Table], only_replica: str | None) -> list[str]:
    """Return one note per pending quorum insert; with `only_replica`, only if it lacks the part."""
    return [
        quorum.sentence(_reasons_to_wait(table))
        for table in tables
        for quorum in _pending_quorums(table)
        if only_replica in (None, *(lacking.replica for lacking in quorum.lacking))
    ]


def _reasons_to_wait(table: Table) -> dict[tuple[str, str], str]:
    """Return what the servers report about each queue entry, by replica and znode name."""
    return {
        (replica.name, znode): row["last_exception"] or row["postpone_reason"]
        for replica in table.replicas
        if replica.server
        for znode, row in replica.server.queue.items()
    }
