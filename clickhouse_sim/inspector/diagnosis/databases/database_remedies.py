"""The values for the remedies of a database replica. A value that a remedy `needs` is set only if it is safe."""

from __future__ import annotations

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.inspector.model.database_servers import DatabaseServer
from clickhouse_sim.inspector.model.ddl import Database, DatabaseReplica, Task
from clickhouse_sim.inspector.syntax import words
from replica.protocol.plurals import listed
from replica.protocol.quoting import string_literal

_RECOVERY_REFUSED = 571


def remedy_values(database: Database, replica: DatabaseReplica) -> dict[str, object]:
    """Return the values for any kind of problem of the replica. None marks a condition that does not hold."""
    peers = [peer for peer in database.replicas if peer.is_active and peer is not replica]
    server = replica.server
    values: dict[str, object] = {
        "host": replica.host,
        "database": server.database if server else database.name,
        "table": (server.database if server else database.name, ""),
        "other": peers[0].host if peers else None,
        "is_stopped": None if replica.is_running or replica.is_dropped else True,
        "may_be_gone": None if replica.is_running else True,
    }
    if server and server.is_complete:
        if server.settings.get("check_consistency") not in ("0", "false"):
            skipped = not_recovered(database, replica) or database.pending(replica)
            values["skipped"] = listed(task.name for task in skipped)
        values |= _rejoin_values(database, replica, server, peers)
    return values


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
    only_here = server.only_copies(peer.server for peer in peers if peer.server)
    if only_here:
        return {"engine": engine, "only_here": listed(only_here, len(only_here))}
    return {"engine": engine, "has_no_own_rows": True}


def _engine(server: DatabaseServer) -> str:
    """Return the ENGINE clause with which the server has created the database."""
    arguments = (string_literal(server.status[key]) for key in ("zookeeper_path", "shard_name", "replica_name"))
    engine = f"Replicated({', '.join(arguments)})"
    if clause := ", ".join(map(" = ".join, server.settings.items())):
        engine += f" SETTINGS {clause}"
    return engine


def not_recovered(database: Database, replica: DatabaseReplica) -> list[Task]:
    """Return the pending entries that may have an effect which recovery from the stored metadata lacks."""
    pending = (task for task in database.pending(replica) if replica.name.partition("|")[0] not in task.replicated)
    return [task for task in pending if not _only_defines(words(task.query))]


def _only_defines(statement: list[str]) -> bool:
    """Whether it creates or removes an object, and puts no rows into it."""
    filling = {"SELECT", "CLONE"} if "TABLE" in statement[:4] else {"POPULATE"}
    return statement[:1] in (["CREATE"], ["ATTACH"], ["DROP"], ["DETACH"]) and filling.isdisjoint(statement)
