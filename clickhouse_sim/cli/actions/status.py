"""Implementation of `chsim status`. Members are queried concurrently, and each response has a short timeout."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from clickhouse_sim.cli.output.listing import Listing
from clickhouse_sim.client.flight import EndpointClient
from clickhouse_sim.cluster import zookeeper
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.errors import ClusterUnreachable
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.cluster.runtime import MemberState
from clickhouse_sim.cluster.settings import COORDINATOR, Settings
from clickhouse_sim.inspector.backlogs import Backlog, PendingWork, backlog_notes, pending_work
from clickhouse_sim.inspector.sources.flight_server import SlowReport, system_rows
from clickhouse_sim.inspector.sources.session import with_session
from coordinator.api import CoordinationError
from replica.api.errors import AuthenticationFailed, ClickHouseError
from replica.protocol.macros import expanded_where_known

ANSWER_SECONDS = 2.0
SILENT = "does not answer"
NO_QUERIES = "cannot run queries"
_PROBE_SECONDS = 1.0  # a replica needs this long to find its SQL engine frozen

_COLUMNS = (
    "name",
    "state",
    "pid",
    "endpoint",
    "interserver",
    "tables",
    "queue_size",
    "lag",
    "readonly",
    "pulling",
    "log",
    "http",
    "native",
    "shard",
)


def status_listing(folder: Path) -> Listing:
    """List each member with its state, addresses and lag, and the tables that are read-only or fail to copy the log.

    The lag of a replica is the number of log entries that it has not copied into its queue, and of those in it.
    It is read from the znodes, so it is known for stopped replicas too; without a coordinator it is not known.
    """
    cluster = Cluster(ClusterFolder(folder))
    members = cluster.status()
    settings = cluster.folder.settings()
    replicas, topology = set(settings.replica_names), settings.topology
    with ThreadPoolExecutor(2 * len(members)) as threads:
        read = threads.submit(_read_znodes, cluster)
        asked = {each.name: threads.submit(_tables_of, each) for each in members if each.name in replicas}
        probed = {each.name: threads.submit(_engine_fault, each) for each in members if each.name in replicas}
        faults = {name: answer.result() for name, answer in probed.items()}
        reports = {name: answer.result() for name, answer in asked.items()}
        known = read.result()
    backlogs = None if known is None else known.backlogs
    rows = [
        (*_replica_row(each, reports[each.name], faults[each.name], backlogs), _shard(settings, each.name))
        if each.name in replicas
        else _coordinator_row(each, answered=known is not None and _has_quorum(each))
        for each in members
    ]
    spare: tuple[str, ...] = ("log", "interserver", "pid", "tables", "endpoint", "native", "http")
    if len(topology.shards) == 1:
        spare = ("shard", *spare)
    cuts = cluster.network_notes()
    waiting = [] if known is None else [f"{each.sentence()} See chsim queue for details." for each in known.quorums]
    slow = [
        f"{name} responds but did not report its tables in time, so some may be read-only. It is busy, starting or "
        f"waiting for the coordinator: see chsim logs {name}."
        for name, tables in reports.items()
        if isinstance(tables, SlowReport)
    ]
    stops = [f"{each.name} {each.why_stopped}." for each in members if each.why_stopped]
    engines = [f"{name} {NO_QUERIES}. {fault}." for name, fault in faults.items() if fault]
    notes = [*stops, *engines, *cuts, *slow, *waiting, *backlog_notes(backlogs or [])]
    return Listing(_COLUMNS, rows, key=("name",), spare=spare, notes=notes)


def _shard(settings: Settings, name: str) -> str:
    own = {"shard": settings.topology.shard_of(name), "replica": name}
    return expanded_where_known(settings.macros.get("shard", "{shard}"), own)


def _has_quorum(member: MemberState) -> bool:
    """Check the server itself, since it may be partitioned from the part of the ensemble that responded."""
    return member.running and (member.name == COORDINATOR or zookeeper.serves(member.endpoint))


def _tables_of(member: MemberState) -> list[dict[str, Any]] | SlowReport | None:
    """Return the replica's rows of system.replicas, or None if it is not running or does not respond."""
    if not member.running:
        return None
    try:
        return system_rows(member.endpoint, "replicas", ANSWER_SECONDS)
    except SlowReport as slow:
        return slow
    except AuthenticationFailed:
        raise  # the replica is healthy, and the caller must fix the secret
    except ClickHouseError:
        return None


def _engine_fault(member: MemberState) -> str:
    """Return why a running replica cannot run queries, or "" if it can."""
    if not member.running:
        return ""
    try:
        with EndpointClient(member.endpoint, ANSWER_SECONDS + _PROBE_SECONDS) as client:
            return client.engine_fault()
    except ClickHouseError:  # `_tables_of` reports a replica that does not respond
        return ""


def _read_znodes(cluster: Cluster) -> PendingWork | None:
    """Read the backlogs and quorums of all tables. Return None if the coordinator does not respond."""
    try:
        return with_session(cluster.coordinator_address(), pending_work, ANSWER_SECONDS, bounded=True)
    except (ClusterUnreachable, CoordinationError):
        return None


def _coordinator_row(member: MemberState, *, answered: bool) -> Sequence[Any]:
    state = SILENT if member.running and not answered else member.condition.value
    return (member.name, state, member.pid, member.endpoint, *[None] * 6, member.log, None, None, None)


def _replica_row(
    member: MemberState,
    report: list[dict[str, Any]] | SlowReport | None,
    engine_fault: str,
    backlogs: list[Backlog] | None,
) -> Sequence[Any]:
    state = SILENT if member.running and report is None else member.condition.value
    if engine_fault:
        state = NO_QUERIES
    tables = None if isinstance(report, SlowReport) else report
    own = None if backlogs is None else _own(member, tables, backlogs)
    if tables is not None:
        queued: int | None = sum(table["queue_size"] for table in tables)
        count: int | None = len(tables)
    else:
        queued = None if own is None else sum(each.queued for each in own)
        count = None if own is None else len(own)
    lag = None if own is None else sum(each.lag for each in own)
    readonly = None if tables is None else "; ".join(map(_why_readonly, filter(_is_readonly, tables)))
    pulling = None if tables is None else "; ".join(map(_why_not_pulled, filter(_fails_to_pull, tables)))
    addresses = (member.endpoint, member.interserver)
    return (
        member.name,
        state,
        member.pid,
        *addresses,
        count,
        queued,
        lag,
        readonly,
        pulling,
        member.log,
        member.http,
        member.native,
    )


def _own(member: MemberState, tables: list[dict[str, Any]] | None, backlogs: list[Backlog]) -> list[Backlog]:
    """Select the member's backlogs by the paths and replica names that it reports, or else by its name."""
    if tables is None:
        return [each for each in backlogs if each.replica == member.name]
    named = {(table["zookeeper_path"], table["replica_name"]) for table in tables}
    return [each for each in backlogs if (each.table_path, each.replica) in named]


def _is_readonly(table: dict[str, Any]) -> bool:
    return bool(table["is_readonly"])


def _why_readonly(table: dict[str, Any]) -> str:
    return f"{table['table']}: {table['zookeeper_exception'] or 'no reason reported'}"


def _fails_to_pull(table: dict[str, Any]) -> bool:
    """Check that a pull failed and that entries are still uncopied. The exception alone outlasts a later success."""
    failed = bool(table["last_queue_update_exception"]) and not _is_readonly(table)
    return failed and bool(table["log_pointer"] <= table["log_max_index"])


def _why_not_pulled(table: dict[str, Any]) -> str:
    return f"{table['table']}: {table['last_queue_update_exception']}"
