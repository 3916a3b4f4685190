"""Implementation of `chsim queue`: each replica's log pointer, pools and queue entries.

The pointer and the entries are znodes. Only a server knows its pools, what runs, and why an entry waits.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

from clickhouse_sim.cli.actions.origin import Origin, require_replica, require_tables
from clickhouse_sim.cli.output.listing import Listing
from clickhouse_sim.cli.output.queue import ReplicaQueue, Slots, listing_of_queues
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.errors import ClusterUnreachable
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.cluster.runtime import Condition
from clickhouse_sim.inspector.model.decoding import decode_tables
from clickhouse_sim.inspector.model.servers import selected_states, server_states
from clickhouse_sim.inspector.model.table import Replica, ServerState, Table
from clickhouse_sim.inspector.queues import (
    empty_note,
    is_copying_log,
    queue_note,
    queue_rows,
    quorums_of,
    unread_notes,
    unregistered_notes,
)
from clickhouse_sim.inspector.sources.capture import Detail
from clickhouse_sim.inspector.sources.discovery import is_below
from clickhouse_sim.inspector.sources.local_replicas import LocalReplicas
from clickhouse_sim.inspector.sources.session import CONNECT_SECONDS
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport, Snapshot
from coordinator.api import CoordinationError
from replica.api.errors import BadArguments
from replica.protocol.log_entry import EntryType
from replica.protocol.pool_kinds import POOL_METRICS, PoolKind, pool_of

_OPTIONAL_CONNECT_SECONDS = 2.0
_ENTRY_TYPES = frozenset(EntryType)


def queue_listing(table: str | None, replica: str | None, folder: Path | Origin) -> Listing:
    """List queue entries, with notes on pending quorums and on replicas that are behind or were not queried."""
    origin = Origin.of(folder)
    if origin.is_local:
        return _local_listing(table, replica, origin)
    return snapshot_listing(origin.source().snapshot(table or "", Detail.QUEUES), table, replica)


def snapshot_listing(snapshot: Snapshot, scope: str | None, only_replica: str | None) -> Listing:
    """List the queues in the znodes, with what the servers report. Without its znodes, a queue is the server's."""
    if not selected_states(snapshot):
        require_tables(scope, snapshot.tables, snapshot.unsearched)
    tables = decode_tables(snapshot)
    require_replica(only_replica, tables)
    selected = _selected_replicas(tables, only_replica)
    queues = [_queue_from_znodes(table, replica) for table, replica in selected]
    for state in selected_states(snapshot):
        is_unread = any(is_below(state.status["zookeeper_path"], prefix) for prefix in snapshot.unsearched)
        if is_unread and only_replica in (None, state.replica):
            queues.append(_queue_from_server(replace(state, server=state.replica), None))

    notes = _quorum_notes(tables, only_replica)
    notes += [queue_note(table, replica) for table, replica in selected if not is_copying_log(replica)]
    if any(entry["told_by"] == "znodes" for queue in queues for entry in queue.entries):
        notes.append("Znodes have no attempt counts or postpone reasons. See `chsim why`, or add --clickhouse URL.")
    unread = unread_notes(snapshot, tables) + unregistered_notes(snapshot, tables, only_replica)
    when_empty = empty_note([replica for _, replica in selected], bool(tables) and not unread)
    return listing_of_queues(queues, notes + unread, when_empty)


def _local_listing(scope: str | None, only_replica: str | None, origin: Origin) -> Listing:
    """List the queues of running replicas, even if the coordinator is down, and the others from znodes."""
    cluster = Cluster(ClusterFolder(origin.folder))
    if only_replica is not None:
        cluster.folder.require_replica(only_replica)
    local = LocalReplicas(cluster, cluster.living_replicas(), scope)
    reports = local.reports(["replication_queue", "metrics", "replicated_fetches"])
    tables, unread = _local_tables(local, reports, only_replica, origin.rate)
    if scope is not None and not tables and not local.has_replicated_table:
        if scope.startswith("/"):
            require_tables(scope, [], {})
        raise BadArguments(f"{scope} has no queue: its engine is {local.engine_of(scope)}")

    registered = {(table.path, replica.name): replica for table, replica in _selected_replicas(tables, None)}
    states = [state for report in reports for state in server_states(report)]
    queues = [
        _queue_from_server(state, registered.get(_place(state)))
        for state in states
        if only_replica in (None, state.server)
    ]
    notes = _quorum_notes(tables, only_replica)
    selected, queried = _selected_replicas(tables, only_replica), set(map(_place, states))
    for table, replica in selected:
        if (table.path, replica.name) not in queried:
            process_state = _process_state(local, table, replica)
            queues.append(_queue_from_znodes(table, replica, is_halted=bool(process_state)))
            notes.append(queue_note(table, replica, process_state))
    notes += local.missing_table_notes(only_replica)
    return listing_of_queues(queues, notes + unread, empty_note([replica for _, replica in selected], not unread))


def _local_tables(
    local: LocalReplicas, reports: list[ServerReport], only_replica: str | None, rate: float
) -> tuple[list[Table], list[str]]:
    """Return the tables in the znodes, and notes on what could not be read.

    An unreachable coordinator is an error only if a requested replica is not running.
    """
    requested = [only_replica] if only_replica else local.cluster.folder.settings().replica_names
    is_optional = all(name in local.addresses for name in requested)
    seconds = _OPTIONAL_CONNECT_SECONDS if is_optional else CONNECT_SECONDS
    try:
        snapshot = local.read_znodes(Detail.QUEUES, rate, seconds)
    except (ClusterUnreachable, CoordinationError) as error:
        if not is_optional:
            raise
        return [], [f"Cannot read the znodes: {error}"]
    snapshot.servers = reports
    tables = decode_tables(snapshot)
    unread = unread_notes(snapshot, tables) if tables or snapshot.unsearched else []
    return tables, unread + unregistered_notes(snapshot, tables, only_replica)


def _selected_replicas(tables: list[Table], name: str | None) -> list[tuple[Table, Replica]]:
    return [(table, replica) for table in tables for replica in table.replicas if name in (None, replica.name)]


def _place(state: ServerState) -> tuple[str, str]:
    return state.status["zookeeper_path"], state.replica


# --- one replica's queue -------------------------------------------------------------------------------------


def _queue_from_server(state: ServerState, registered: Replica | None) -> ReplicaQueue:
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


def _queue_from_znodes(table: Table, replica: Replica, *, is_halted: bool = False) -> ReplicaQueue:
    may_run = replica.is_active is not False and not is_halted  # `is_active` outlives a killed server
    fetched = _fetched_parts(replica.server) if replica.server and table.is_chsim(replica) else set()
    return ReplicaQueue(
        table=table.name,
        path=table.path,
        replica=replica.name,
        log_pointer=replica.log_pointer,
        uncopied=len(replica.uncopied),
        slots=_slots(replica.server) if replica.server else {},
        entries=_with_pool_and_state(queue_rows(table, replica), fetched, may_run=may_run),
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


# --- notes ---------------------------------------------------------------------------------------------------


def _quorum_notes(tables: list[Table], only_replica: str | None) -> list[str]:
    """Return one note per pending quorum insert; with `only_replica`, only if it lacks the part."""
    return [
        quorum.sentence(_reasons_to_wait(table))
        for table in tables
        for quorum in quorums_of(table)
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


def _process_state(local: LocalReplicas, table: Table, replica: Replica) -> str:
    """Describe a member that does not serve. A replica of another cluster can have a member's name."""
    if not table.is_chsim(replica) or replica.name not in local.cluster.folder.settings().replica_names:
        return ""
    if local.cluster.member(replica.name).condition is Condition.PAUSED:
        return "is paused"
    return "" if replica.name in local.addresses else "is not running"
