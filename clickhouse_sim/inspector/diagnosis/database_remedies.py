"""The values for the remedies of a database replica. A value that a remedy `needs` is set only if it is safe."""

from __future__ import annotations

import re

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.inspector.diagnosis.advice import Sql
from clickhouse_sim.inspector.diagnosis.wording import listed
from clickhouse_sim.inspector.model.ddl import Database, DatabaseReplica, Task
from replica.protocol.quoting import backquote_if_needed, string_literal

_CREATES_OR_REMOVES = re.compile(r"(CREATE|ATTACH|DROP|DETACH) ")
_FILLS = re.compile(r"CREATE (OR REPLACE )?TABLE .*\b(SELECT|CLONE)\b|.*\bPOPULATE\b", re.DOTALL)
# UNKNOWN_TABLE, TABLE_ALREADY_EXISTS and CANNOT_GET_CREATE_TABLE_QUERY. Recovery does not help with other errors.
_TABLES_DIFFER = (60, 57, 390)
_RECOVERY_REFUSED = 571


def remedy_values(database: Database, replica: DatabaseReplica) -> dict[str, object]:
    peers = [peer for peer in database.replicas if peer.is_active and peer is not replica]
    server = replica.server
    values: dict[str, object] = {
        "host": replica.host,
        "database": server.database if server else database.name,
        "other": peers[0].host if peers else None,
        "is_stopped": not (replica.is_running or replica.is_dropped) or None,
        "may_be_gone": not replica.is_running or None,
    }
    if not (server and server.is_complete):
        return values
    settings, skipped = server.settings, not_recovered(database, replica)
    if settings.get("check_consistency") not in ("0", "false"):
        may_refuse = settings.get("max_broken_tables_ratio", "1").startswith("0")
        is_safe = server.error_code in _TABLES_DIFFER and not (skipped or may_refuse)
        values["can_recover" if is_safe else "skipped"] = listed(
            task.name for task in skipped or database.pending(replica)
        )
    arguments = (string_literal(server.status[key]) for key in ("zookeeper_path", "shard_name", "replica_name"))
    clause = ", ".join(map(" = ".join, settings.items()))
    engine = f"Replicated({', '.join(arguments)})" + f" SETTINGS {clause}" * bool(clause)
    needs_rejoin = server.error_code == _RECOVERY_REFUSED
    # The last replica would take the definitions with it, and a name that another server uses cannot be registered.
    can_rejoin = peers and len(database.named(replica.name)) == 1 and server.database != "default"
    if needs_rejoin and can_rejoin and HIDDEN not in engine and not server.rows("detached_tables"):
        only_here = server.only_copies(peer.server for peer in peers if peer.server)
        values |= {"name": Sql(backquote_if_needed(server.database)), "engine": Sql(engine)}
        values |= {"only_here": listed(only_here, len(only_here))} if only_here else {"has_no_own_rows": True}
    return values


def not_recovered(database: Database, replica: DatabaseReplica) -> list[Task]:
    """Return the pending entries that may have an effect which recovery from the stored metadata lacks."""
    return [
        task
        for task in database.pending(replica)
        if replica.name.partition("|")[0] not in task.replicated
        and (not _CREATES_OR_REMOVES.match(task.query) or _FILLS.match(task.query))
    ]
