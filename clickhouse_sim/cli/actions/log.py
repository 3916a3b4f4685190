"""Implementation of `chsim log`: the shared log, and each entry's state on each replica."""

from __future__ import annotations

from pathlib import Path

from clickhouse_sim.cli.actions.origin import Origin, require_tables
from clickhouse_sim.cli.output.listing import Listing
from clickhouse_sim.cli.output.log import LoggedEntry, TableLog, listing_of_logs
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.inspector.model.decoding import decode_log, decode_tables
from clickhouse_sim.inspector.model.log_progress import LogProgress
from clickhouse_sim.inspector.model.table import Table
from clickhouse_sim.inspector.sources.capture import Detail
from clickhouse_sim.inspector.sources.local_replicas import LocalReplicas
from clickhouse_sim.inspector.sources.snapshot import Snapshot
from clickhouse_sim.inspector.unread import unread_notes


def log_listing(table: str | None, folder: Path | Origin, *, is_watched: bool = False) -> Listing:
    """List the shared log of the selected tables. A watched log is shortened for people, to fit the screen."""
    origin = Origin.of(folder)
    snapshot = _read(table, origin)
    require_tables(table, snapshot.tables, snapshot.unsearched)
    tables = decode_tables(snapshot)
    logs = list(map(_table_log, tables))
    notes = unread_notes(snapshot, tables)
    when_empty = "No log entries were found." if notes else "The log has no entries."
    if not origin.is_local and any(map(_may_run_unseen, tables)):
        notes.append("A queued entry may be running: only its server knows that. See --clickhouse URL.")
    return listing_of_logs(logs, notes, when_empty, is_watched=is_watched)


def _read(table: str | None, origin: Origin) -> Snapshot:
    if not origin.is_local:
        return origin.source().snapshot(table or "", Detail.LOG)
    cluster = Cluster(ClusterFolder(origin.folder))
    local = LocalReplicas(cluster, cluster.living_replicas(), table)
    snapshot = local.read_znodes(Detail.LOG, origin.rate)
    snapshot.servers = local.reports(["replication_queue"])
    return snapshot


def _table_log(table: Table) -> TableLog:
    whole = decode_log(table.snapshot, table.path)  # `table.log` omits old entries that could not be read
    table.gaps |= whole.gaps
    replicas = {replica.name: LogProgress(table, replica) for replica in table.replicas}
    entries = [
        LoggedEntry(logged, {name: progress.of(logged) for name, progress in replicas.items()})
        for logged in whole.log
    ]
    return TableLog(table.name, table.path, list(replicas), entries)


def _may_run_unseen(table: Table) -> bool:
    return any(replica.queue and replica.is_active and not replica.server for replica in table.replicas)
