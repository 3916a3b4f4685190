"""Implementation of `chsim queue`: each replica's log pointer, pools and queue entries.

A running local replica's entries come from its memory, not from a snapshot's znodes. They are then listed even while
the coordinator is down, and an entry that finishes between the two reads does not appear without a state.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from clickhouse_sim.cli.actions.origin import Origin, require_replica, require_tables
from clickhouse_sim.cli.output.listing import Listing
from clickhouse_sim.cli.output.queue import listing_of_queues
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
    queue_from_server,
    queue_from_znodes,
    queue_note,
    quorum_notes,
)
from clickhouse_sim.inspector.sources.capture import Detail
from clickhouse_sim.inspector.sources.discovery import is_below
from clickhouse_sim.inspector.sources.local_replicas import LocalReplicas
from clickhouse_sim.inspector.sources.session import CONNECT_SECONDS
from clickhouse_sim.inspector.sources.snapshot import ServerReport, Snapshot
from clickhouse_sim.inspector.unread import unread_notes, unregistered_notes
from coordinator.api import CoordinationError
from replica.api.errors import BadArguments

_OPTIONAL_CONNECT_SECONDS = 2.0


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
    queues = [queue_from_znodes(table, replica) for table, replica in selected]
    for state in selected_states(snapshot):
        is_unread = any(is_below(state.status["zookeeper_path"], prefix) for prefix in snapshot.unsearched)
        if is_unread and only_replica in (None, state.replica):
            queues.append(queue_from_server(replace(state, server=state.replica), None))

    notes = quorum_notes(tables, only_replica)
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
        queue_from_server(state, registered.get(_place(state)))
        for state in states
        if only_replica in (None, state.server)
    ]
    notes = quorum_notes(tables, only_replica)
    selected, queried = _selected_replicas(tables, only_replica), set(map(_place, states))
    for table, replica in selected:
        if (table.path, replica.name) not in queried:
            process_state = _process_state(local, table, replica)
            queues.append(queue_from_znodes(table, replica, is_halted=bool(process_state)))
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


def _process_state(local: LocalReplicas, table: Table, replica: Replica) -> str:
    """Describe a member that does not serve. A replica of another cluster can have a member's name."""
    if not table.is_chsim(replica) or replica.name not in local.cluster.folder.settings().replica_names:
        return ""
    if local.cluster.member(replica.name).condition is Condition.PAUSED:
        return "is paused"
    return "" if replica.name in local.addresses else "is not running"
