"""Distinguish a replica whose table was dropped or detached from one whose server is down.

In an Atomic database, DROP TABLE without SYNC ends the replica's session at once but leaves its znodes for
database_atomic_delay_before_drop_table_sec. Nothing in them says so. ClickHouse: DatabaseCatalog.cpp.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from urllib.parse import urlsplit

from clickhouse_sim.inspector.model.ddl import DdlLog
from clickhouse_sim.inspector.model.servers import without_definition
from clickhouse_sim.inspector.model.table import Absence, Replica, Table
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import ServerReport, Snapshot

_DROP_DELAY = 480  # the default of database_atomic_delay_before_drop_table_sec
_Endpoint = tuple[str, int]


def explain_absences(snapshot: Snapshot, tables: list[Table], logs: list[DdlLog]) -> None:
    """Set `absence` or `is_detached` of the inactive replicas about which something else is known."""
    placed = [(table, each, _endpoint(table, each)) for table in tables for each in table.replicas]
    inactive = [(each, at) for _, each, at in placed if at and each.is_active is False and not each.server]
    if not inactive:
        return
    servers = _servers(snapshot, placed)
    neighbours = {at: table.name for table, each, at in placed if at and each.is_active}
    of_chsim = {each for table, each, _ in placed if table.is_chsim(each)}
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
            report = next(each for each in snapshot.servers if each.name == servers[at])
            replica.absence = without_definition(replica, report) if replica in of_chsim else None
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
    """Name the servers that responded: by their other tables, or by a host name that only one of them has."""
    found = {at: replica.server.server for _, replica, at in placed if at and replica.server}
    endpoints = {at for _, _, at in placed if at}
    for report in snapshot.servers:
        with suppress(ValueError):
            host = urlsplit(report.name).hostname
            same = [at for at in endpoints if at[0] == host and host not in ("localhost", "127.0.0.1", "::1")]
            if len(same) == 1 and not report.error and report.name not in found.values():
                found.setdefault(same[0], report.name)
    # The other tables may be outside the selection. A server normally uses one replica name for all of them.
    unknown = [each for each in snapshot.servers if each.name not in found.values()]
    for _, replica, at in placed:
        if at and at not in found:
            namesakes = [each for each in unknown if _lacks_only_table(each, replica)]
            if len(namesakes) == 1 and all(other == at for _, each, other in placed if each.name == replica.name):
                found[at] = namesakes[0].name
    return found


def _lacks_only_table(report: ServerReport, replica: Replica) -> bool:
    rows = report.rows.get("replicas", ())
    has_table = any((row["database"], row["table"]) == replica.table_name for row in rows)
    return not has_table and any(row["replica_name"] == replica.name for row in rows)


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
