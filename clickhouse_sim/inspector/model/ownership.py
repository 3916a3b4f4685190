"""Decide which server registered a replica, and with which macros, without trusting the server's present macros."""

from __future__ import annotations

import re
from contextlib import suppress

from clickhouse_sim.inspector.model.definitions import replication
from clickhouse_sim.inspector.model.hosts import LOOPBACK, report_of
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import Node, Row, ServerReport, Snapshot, name_of
from clickhouse_sim.inspector.syntax import unquoted
from replica.api.errors import ClickHouseError
from replica.protocol.znodes import Host

_NO_UUID = "00000000-0000-0000-0000-000000000000"
_NOT_CONFIGURED = ("uuid", "database", "table")


def definition_on(report: ServerReport, name: TableName | None) -> Row | None:
    """Return the table's row in system.tables."""
    return next((row for row in report.rows.get("tables", ()) if (row["database"], row["name"]) == name), None)


def is_owner(snapshot: Snapshot, replica_path: str, report: ServerReport, name: TableName) -> bool | None:
    """Return whether the replica's znodes are those of this server's table. None means unknown.

    The host decides. Failing that, the table's UUID does, unless the servers share it, as after CREATE ON CLUSTER.
    """
    host = None
    with suppress(ClickHouseError):
        host = Host.parse(snapshot.nodes.get(f"{replica_path}/host", Node()).text)
    if known := (host and report_of(snapshot, host.host)) or report_of(snapshot, name_of(replica_path)):
        return known is report
    ports = {row["port"] for row in report.rows.get("clusters", ()) if row["is_local"]}
    if host and host.host in LOOPBACK and ports == {host.tcp_port}:
        return True
    # The znode has the UUIDs of the table and of the server (StorageReplicatedMergeTree.cpp, `createReplica`).
    created = snapshot.nodes.get(f"{replica_path}/creator_info", Node()).text.partition("|")[0]
    own = _uuid(report, name)
    if {created, own} & {"", _NO_UUID}:
        return None
    if created != own:
        return False
    others = {_uuid(other, name) for other in snapshot.servers if other is not report} - {""}
    return True if others and own not in others else None


def is_taken_by_mistake(table: Table, replica: Replica) -> bool:
    """Whether the replica's read-only server has not registered it, so that its parts are from another log."""
    server = replica.server
    if not (server and server.status["is_readonly"]):
        return False
    report = next(report for report in table.snapshot.servers if report.name == server.server)
    return is_owner(table.snapshot, replica.path, report, server.table_name) is False


def macros_for(definition: Row | None, replica_path: str) -> dict[str, str]:
    """Return the macros with which the definition leads to the replica, or none if no macros do."""
    stated = replication(definition["create_table_query"]) if definition else []
    if not stated:
        return {}
    path, replica = map(unquoted, stated)
    pieces = re.split(r"\{(\w+)\}", f"{path.rstrip('/')}/replicas/{replica}")
    texts, names = pieces[::2], pieces[1::2]
    found = re.search("([^/]+)".join(map(re.escape, texts)) + "$", replica_path)  # a chroot adds a prefix
    values = zip(names, found.groups(), strict=True) if found else ()
    return {name: value for name, value in values if name not in _NOT_CONFIGURED}


def _uuid(report: ServerReport, name: TableName) -> str:
    row = definition_on(report, name)
    return str(row["uuid"]) if row else ""
