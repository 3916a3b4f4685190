"""The values for the remedies of a database replica. A value that a remedy `needs` is set only if it is safe."""

from __future__ import annotations

import re

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.inspector.diagnosis.remedies.advice import Sql
from clickhouse_sim.inspector.model.database_servers import DatabaseServer
from clickhouse_sim.inspector.model.ddl import Database, DatabaseReplica, Task
from replica.protocol.plurals import listed
from replica.protocol.quoting import backquote_if_needed, string_literal

_CREATES_OR_REMOVES = re.compile(r"(CREATE|ATTACH|DROP|DETACH) ")
_FILLS = re.compile(r"CREATE (OR REPLACE )?TABLE .*\b(SELECT|CLONE)\b|.*\bPOPULATE\b", re.DOTALL)
# UNKNOWN_TABLE, TABLE_ALREADY_EXISTS and CANNOT_GET_CREATE_TABLE_QUERY. Recovery does not help with other errors.
_TABLES_DIFFER = (60, 57, 390)
_RECOVERY_REFUSED = 571


def remedy_values(database: Database, replica: DatabaseReplica) -> dict[str, object]:
    """Return the values for any kind of problem of the replica. None marks a condition that does not hold."""
    peers = [peer for peer in database.replicas if peer.is_active and peer is not replica]
    server = replica.server
    values: dict[str, object] = {
        "host": replica.host,
        "database": server.database if server else database.name,
        "other": peers[0].host if peers else None,
        "is_stopped": None if replica.is_running or replica.is_dropped else True,
        "may_be_gone": None if replica.is_running else True,
    }
    if server and server.is_complete:
        values |= _recovery_values(database, replica, server)
        values |= _rejoin_values(database, replica, server, peers)
    return values


def _recovery_values(database: Database, replica: DatabaseReplica, server: DatabaseServer) -> dict[str, object]:
    """Name the entries that a forced recovery would pass: as `can_recover` if it is safe, or else as `skipped`."""
    if server.settings.get("check_consistency") in ("0", "false"):
        return {}
    skipped = not_recovered(database, replica)
    may_refuse = server.settings.get("max_broken_tables_ratio", "1").startswith("0")
    is_safe = server.error_code in _TABLES_DIFFER and not (skipped or may_refuse)
    names = listed(task.name for task in skipped or database.pending(replica))
    return {"can_recover": names} if is_safe else {"skipped": names}


def _rejoin_values(
    database: Database, replica: DatabaseReplica, server: DatabaseServer, peers: list[DatabaseReplica]
) -> dict[str, object]:
    """Return the values to drop and create the database on a server that refuses to recover; {} if it cannot."""
    if server.error_code != _RECOVERY_REFUSED:
        return {}
    # The last replica would take the definitions with it, and a name that another server uses cannot be registered.
    can_rejoin = peers and len(database.named(replica.name)) == 1 and server.database != "default"
    engine = _engine(server)
    if not can_rejoin or HIDDEN in engine or server.rows("detached_tables"):
        return {}
    values: dict[str, object] = {"name": Sql(backquote_if_needed(server.database)), "engine": Sql(engine)}
    if only_here := server.only_copies(peer.server for peer in peers if peer.server):
        values["only_here"] = listed(only_here, len(only_here))
    else:
        values["has_no_own_rows"] = True
    return values


def _engine(server: DatabaseServer) -> str:
    """Return the ENGINE clause with which the server has created the database."""
    arguments = (string_literal(server.status[key]) for key in ("zookeeper_path", "shard_name", "replica_name"))
    engine = f"Replicated({', '.join(arguments)})"
    if clause := ", ".join(map(" = ".join, server.settings.items())):
        engine += f" SETTINGS {clause}"
    return engine


def not_recovered(database: Database, replica: DatabaseReplica) -> list[Task]:
    """Return the pending entries that may have an effect which recovery from the stored metadata lacks."""
    return [
        task
        for task in database.pending(replica)
        if replica.name.partition("|")[0] not in task.replicated
        and (not _CREATES_OR_REMOVES.match(task.query) or _FILLS.match(task.query))
    ]
