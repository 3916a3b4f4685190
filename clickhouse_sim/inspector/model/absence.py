"""Distinguish a replica whose table was dropped or detached from one whose server is down.

In an Atomic database, DROP TABLE without SYNC ends the replica's session at once but leaves its znodes for
database_atomic_delay_before_drop_table_sec. Nothing in them says so. ClickHouse: DatabaseCatalog.cpp.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from clickhouse_sim.inspector.model.ddl import Database, DdlLog, Task
from clickhouse_sim.inspector.model.failed_loads import mark_failed_loads
from clickhouse_sim.inspector.model.hosts import Layout, macros, report_of, responding
from clickhouse_sim.inspector.model.servers import without_definition
from clickhouse_sim.inspector.model.table import Absence, Replica, Table
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import ServerReport, Snapshot

_DROP_DELAY = 480  # the default of database_atomic_delay_before_drop_table_sec


class _Endpoint(NamedTuple):
    """The address in a replica's `host` znode. The replicas of all tables on one server have the same."""

    host: str
    port: int


class _Placement(NamedTuple):
    """A replica of a table. `endpoint` is None if its `host` znode cannot be decoded."""

    table: Table
    replica: Replica
    endpoint: _Endpoint | None


def explain_absences(snapshot: Snapshot, tables: list[Table], logs: list[DdlLog]) -> None:
    """Set `absence`, `is_detached` or `report` of the replicas without rows about which something else is known.

    For example, r2 of the table `events` is not active, and no server has it in system.replicas. Its `host` znode
    has the same address as r2 of `users`, which is active. So the server runs, and starting it is no remedy.
    """
    placements = [
        _Placement(table, replica, _endpoint(table, replica)) for table in tables for replica in table.replicas
    ]
    if all(placement.replica.server for placement in placements):
        return
    inactive = {
        replica: endpoint
        for _, replica, endpoint in placements
        if endpoint and replica.is_active is False and not replica.server
    }
    if not (inactive or snapshot.servers):
        return
    servers = _servers(snapshot, placements)
    _link_unlisted_replicas(snapshot, placements, servers)
    absences = _Absences(snapshot, logs, placements, servers, inactive)
    for replica, endpoint in inactive.items():
        absences.explain(replica, endpoint)
        if replica.report and replica.is_detached and not replica.absence:
            replica.absence = _with_lost_database(replica, replica.report, logs)
    mark_failed_loads(snapshot, tables)


def _with_lost_database(replica: Replica, report: ServerReport, logs: list[DdlLog]) -> Absence | None:
    """Where a server lists no detached tables, a lost volume shows only by a Replicated database that is gone too."""
    if "detached_tables" in report.rows or "databases" not in report.rows:
        return None
    for database in (log for log in logs if isinstance(log, Database)):
        has_left = any(each.member is report and each.is_active is False for each in database.replicas)
        if has_left and not database.definition_on(report):
            evidence = f"The server of {replica.name} runs, but lacks the table and the database {database.name}."
            return Absence("table-definition-missing", evidence)
    return None


def _link_unlisted_replicas(snapshot: Snapshot, placements: list[_Placement], servers: dict[_Endpoint, str]) -> None:
    """Set `report` of the replicas that are active, although their server does not list the table."""
    reports = {report.name: report for report in snapshot.servers}
    addresses = {
        replica.server.server: endpoint for _, replica, endpoint in placements if replica.server and replica.is_active
    }
    for _, replica, endpoint in placements:
        if endpoint in servers and replica.is_active and not replica.server:
            server = servers[endpoint]
            # An active replica has a current address, so a server that has another one is only its namesake.
            is_namesake = addresses.get(server, endpoint) != endpoint
            replica.report = None if is_namesake else reports[server]


class _Absences:
    """The evidence about the `inactive` replicas, which no server lists. `servers` is the result of `_servers`."""

    def __init__(
        self,
        snapshot: Snapshot,
        logs: list[DdlLog],
        placements: list[_Placement],
        servers: dict[_Endpoint, str],
        inactive: dict[Replica, _Endpoint],
    ) -> None:
        self._snapshot = snapshot
        self._logs = logs
        self._servers = servers
        self._reports = {report.name: report for report in snapshot.servers}
        # A table that is active at an endpoint proves that the server there runs.
        self._active_table = {
            endpoint: table.name for table, replica, endpoint in placements if endpoint and replica.is_active
        }
        # For each table, the endpoints of its inactive replicas that match no server.
        self._unidentified: dict[TableName | None, set[_Endpoint]] = defaultdict(set)
        for replica, endpoint in inactive.items():
            if endpoint not in servers:
                self._unidentified[replica.table_name].add(endpoint)

    def explain(self, replica: Replica, endpoint: _Endpoint) -> None:
        """Record the strongest evidence on the replica. Without any, its server is taken to be down."""
        if proof := self._proof_of_drop(replica, endpoint):
            dropped = f"The table was dropped on {replica.name} without SYNC, and its znodes have yet to be removed"
            replica.absence = Absence("table-dropped", f"{dropped}: {proof}.")
        elif replica.is_detached:
            return  # `attach_servers` has found its server
        elif endpoint in self._servers:
            replica.is_detached = True
            replica.report = self._reports[self._servers[endpoint]]
            replica.absence = without_definition(replica, replica.report, self._snapshot)
        elif endpoint in self._active_table:
            evidence = (
                f"{replica.name} is not active, but its server is, for {self._active_table[endpoint]}. "
                "There, this table is read-only, detached, or was dropped without SYNC."
            )
            replica.absence = Absence("table-not-served", evidence)

    def _proof_of_drop(self, replica: Replica, endpoint: _Endpoint) -> str:
        """Return a clause that names where the DROP TABLE shows, or "" if it shows nowhere."""
        dropped_on = _dropped_on(self._snapshot, replica)
        if endpoint in self._servers:
            if self._servers[endpoint] in dropped_on:
                return f"system.dropped_tables of {self._servers[endpoint]} lists it"
        else:
            # Which server is whose is unknown, so there must be a drop for each unidentified replica.
            unidentified = sorted(dropped_on - set(self._servers.values()))
            if len(unidentified) >= len(self._unidentified[replica.table_name]):
                return f"system.dropped_tables of {unidentified[0]} lists it"
        if task := next(_drop_tasks(self._snapshot, self._logs, replica, endpoint), None):
            return f"see {task}"
        return ""


def _endpoint(table: Table, replica: Replica) -> _Endpoint | None:
    host = table.host(replica)
    return _Endpoint(host.host, host.port) if host else None


def _servers(snapshot: Snapshot, placements: list[_Placement]) -> dict[_Endpoint, str]:
    """Name the servers that responded: by their other tables, their host name or their replica name."""
    servers = {endpoint: replica.server.server for _, replica, endpoint in placements if endpoint and replica.server}
    _add_by_host_name(servers, snapshot, placements)
    _add_by_replica_name(servers, snapshot, placements)
    return servers


def _add_by_host_name(servers: dict[_Endpoint, str], snapshot: Snapshot, placements: list[_Placement]) -> None:
    """Match an endpoint with the server that has its host name, unless the host has several endpoints."""
    endpoints = {placement.endpoint for placement in placements if placement.endpoint}
    hosts = [endpoint.host for endpoint in endpoints]
    for endpoint in endpoints - servers.keys():
        report = report_of(snapshot, endpoint.host)
        is_alone = hosts.count(endpoint.host) == 1
        if report and is_alone and report.rows and report.name not in servers.values():
            servers[endpoint] = report.name


def _add_by_replica_name(servers: dict[_Endpoint, str], snapshot: Snapshot, placements: list[_Placement]) -> None:
    """Match an endpoint with the only server that uses the replica's name and lacks its table.

    A server normally uses one replica name for all its tables, but each shard may use the same names.
    """
    layout = Layout(snapshot)
    reports = {report.name: report for report in responding(snapshot)}
    endpoints_by_name: dict[str, set[_Endpoint | None]] = defaultdict(set)
    for _, replica, endpoint in placements:
        endpoints_by_name[replica.name].add(endpoint)
    for table, replica, endpoint in placements:
        if endpoint is None or endpoint in servers:
            continue
        namesakes = [report for report in reports.values() if _lacks_only_table(report, replica)]
        if len(endpoints_by_name[replica.name]) > 1:  # several shards use the name, or the address has changed
            peers = [reports[other.server.server] for other in table.replicas if other.server]
            namesakes = [report for report in namesakes if _is_in_shard(report, table, peers, layout)]
        if len(namesakes) == 1:
            servers[endpoint] = namesakes[0].name


def _is_in_shard(report: ServerReport, table: Table, peers: list[ServerReport], layout: Layout) -> bool:
    is_in_path = macros(report).get("shard") in table.path.split("/")
    return is_in_path or any(layout.are_replicas(report, peer) for peer in peers)


def _lacks_only_table(report: ServerReport, replica: Replica) -> bool:
    rows = report.rows.get("replicas", ())
    has_table = any((row["database"], row["table"]) == replica.table_name for row in rows)
    return not has_table and replica.name in {macros(report).get("replica"), *(row["replica_name"] for row in rows)}


def _dropped_on(snapshot: Snapshot, replica: Replica) -> set[str]:
    """A server that has this table's znode path in use has dropped an earlier table of the same name."""
    table = replica.path.rpartition("/replicas/")[0]
    return {
        report.name
        for report in snapshot.servers
        if any((row["database"], row["table"]) == replica.table_name for row in report.rows.get("dropped_tables", ()))
        and not any(row["zookeeper_path"].rstrip("/") == table for row in report.rows.get("replicas", ()))
    }


def _drop_tasks(snapshot: Snapshot, logs: list[DdlLog], replica: Replica, endpoint: _Endpoint) -> Iterator[str]:
    """Yield the ON CLUSTER statements that dropped the replica. After twice the delay, its znodes should be gone.

    The replica's pzxid is that of the removal of `is_active` on ZooKeeper, and of its creation on Keeper. So a pzxid
    within the task points to the drop, but an earlier one proves nothing: then the host's name has to.
    """
    changed, (database, table) = snapshot.nodes[replica.path].stat.pzxid, replica.table_name or ("", "")
    targets = [("DROP", "TABLE", name) for name in (table, f"{database}.{table}")]
    for log in logs:
        for task in log.tasks:
            is_recent = snapshot.time - task.time < 2 * _DROP_DELAY
            ends = (status.zxid for status in task.finished.values() if status.code == 0)
            if not (is_recent and task.target in targets and changed <= max(ends, default=-1)):
                continue
            if task.zxid < changed or _has_succeeded_on(task, endpoint.host):
                yield f"{task.name} in {log.path}"


def _has_succeeded_on(task: Task, host: str) -> bool:
    """Whether every server of this name has executed the task. A cluster may name a host without its domain."""
    own = [each for each in task.hosts if f"{host}.".startswith(each.rpartition(":")[0] + ".")]
    return bool(own) and all(each in task.finished and task.finished[each].code == 0 for each in own)
