"""Distinguish a replica whose table was dropped or detached from one whose server is down.

In an Atomic database, DROP TABLE without SYNC ends the replica's session at once but leaves its znodes for
database_atomic_delay_before_drop_table_sec. Nothing in them says so. ClickHouse: DatabaseCatalog.cpp.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from clickhouse_sim.inspector.model.ddl import DdlLog
from clickhouse_sim.inspector.model.hosts import Layout, macros, report_of, responding
from clickhouse_sim.inspector.model.servers import without_definition
from clickhouse_sim.inspector.model.table import Absence, Replica, Table
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import ServerReport, Snapshot

_DROP_DELAY = 480  # the default of database_atomic_delay_before_drop_table_sec
_Endpoint = tuple[str, int]


def explain_absences(snapshot: Snapshot, tables: list[Table], logs: list[DdlLog]) -> None:
    """Set `absence`, `is_detached` or `report` of the replicas without rows about which something else is known."""
    placed = [(table, each, _endpoint(table, each)) for table in tables for each in table.replicas]
    inactive = [(each, at) for _, each, at in placed if at and each.is_active is False and not each.server]
    if all(each.server for _, each, _ in placed) or not (inactive or snapshot.servers):
        return
    servers = _servers(snapshot, placed)
    reports = {report.name: report for report in snapshot.servers}
    # An active replica has a current address, so a server that has another one is only its namesake.
    addresses = {replica.server.server: at for _, replica, at in placed if replica.server and replica.is_active}
    for _, replica, endpoint in placed:
        if endpoint in servers and replica.is_active and not replica.server:
            server = servers[endpoint]
            replica.report = reports[server] if addresses.get(server, endpoint) == endpoint else None
    neighbours = {at: table.name for table, each, at in placed if at and each.is_active}
    unidentified: dict[TableName | None, set[_Endpoint]] = defaultdict(set)
    for replica, at in inactive:
        if at not in servers:
            unidentified[replica.table_name].add(at)
    for replica, at in inactive:
        dropped_on = _dropped_on(snapshot, replica)
        others = sorted(dropped_on - set(servers.values()))
        dropped = f"The table was dropped on {replica.name} without SYNC, and its znodes have yet to be removed:"
        if at in servers and servers[at] in dropped_on:
            replica.absence = Absence("table-dropped", f"{dropped} system.dropped_tables of {servers[at]} lists it.")
        elif at not in servers and len(others) >= len(unidentified[replica.table_name]):
            replica.absence = Absence("table-dropped", f"{dropped} system.dropped_tables of {others[0]} lists it.")
        elif task := next(_drop_tasks(snapshot, logs, replica), None):
            replica.absence = Absence("table-dropped", f"{dropped} see {task}.")
        elif replica.is_detached:
            continue
        elif at in servers:
            replica.is_detached = True
            replica.report = reports[servers[at]]
            replica.absence = without_definition(replica, replica.report)
        elif at in neighbours:
            evidence = (
                f"{replica.name} is not active, but its server is, for {neighbours[at]}. "
                "There, this table is read-only, detached, or was dropped without SYNC."
            )
            replica.absence = Absence("table-not-served", evidence)


def _endpoint(table: Table, replica: Replica) -> _Endpoint | None:
    host = table.host(replica)
    return (host.host, host.port) if host else None


def _servers(snapshot: Snapshot, placed: list[tuple[Table, Replica, _Endpoint | None]]) -> dict[_Endpoint, str]:
    """Name the servers that responded: by their other tables, their host name or their replica name."""
    found = {at: replica.server.server for _, replica, at in placed if at and replica.server}
    endpoints = {at for _, _, at in placed if at}
    for host, port in endpoints - found.keys():
        report = report_of(snapshot, host)
        is_alone = [name for name, _ in endpoints].count(host) == 1
        if report and is_alone and report.rows and report.name not in found.values():
            found[host, port] = report.name
    # A server normally uses one replica name for all its tables, but each shard may use the same names.
    layout, reports = Layout(snapshot), {report.name: report for report in responding(snapshot)}
    places: dict[str, set[_Endpoint | None]] = defaultdict(set)
    for _, replica, at in placed:
        places[replica.name].add(at)
    for table, replica, at in placed:
        if at and at not in found:
            namesakes = [report for report in reports.values() if _lacks_only_table(report, replica)]
            if len(places[replica.name]) > 1:  # or the server has changed its address
                peers = [reports[other.server.server] for other in table.replicas if other.server]
                namesakes = [report for report in namesakes if _is_in_shard(report, table, peers, layout)]
            if len(namesakes) == 1:
                found[at] = namesakes[0].name
    return found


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


def _drop_tasks(snapshot: Snapshot, logs: list[DdlLog], replica: Replica) -> Iterator[str]:
    """The replica's pzxid is that of the removal of `is_active`. After twice the delay, the znodes should be gone."""
    ended, (database, table) = snapshot.nodes[replica.path].stat.pzxid, replica.table_name or ("", "")
    targets = [("DROP", "TABLE", name) for name in (table, f"{database}.{table}")]
    for log in logs:
        for task in log.tasks:
            is_recent = snapshot.time - task.time < 2 * _DROP_DELAY
            ends = (status.zxid for status in task.finished.values() if status.code == 0)
            if is_recent and task.zxid < ended <= max(ends, default=0) and task.target in targets:
                yield f"{task.name} in {log.path}"
