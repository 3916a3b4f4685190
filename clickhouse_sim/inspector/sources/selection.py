"""Reduce a snapshot to what is selected, so that a shared file does not include other tables."""

from __future__ import annotations

from collections.abc import Container
from dataclasses import replace

from clickhouse_sim.inspector.sources.discovery import is_below, is_named
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport, Snapshot, Structure, child_of, is_path
from clickhouse_sim.inspector.sources.system_tables import DEFINITIONS, database_names


def only_selected(snapshot: Snapshot, names: Container[object]) -> Snapshot:
    """`names` has the (database, table) pairs whose system table rows are kept."""
    locks = [path for table in snapshot.tables for path in snapshot.zero_copy_paths(table) if path in snapshot.nodes]
    structures = {
        path: structure
        for path, structure in snapshot.structures.items()
        if structure is Structure.ZERO_COPY
        or path in snapshot.ddl_logs
        or (is_path(snapshot.scope) and is_below(path, snapshot.scope))
    }
    hosts = [path for path in snapshot.paths(Structure.DDL_HOSTS) if path in structures and path in snapshot.nodes]
    paths = [*snapshot.tables, *snapshot.ddl_logs, *locks, *hosts]
    for path in paths:
        paths.extend(child_of(path, name) for name in snapshot.nodes[path].children)
    nodes = {path: replace(snapshot.nodes[path]) for path in paths}
    replicas = (row for server in snapshot.servers for row in server.rows.get("database_replicas", ()))
    databases = database_names(row for row in replicas if is_selected_database(snapshot, row))
    servers = [_reduced(server, names, databases) for server in snapshot.servers]
    selected = replace(snapshot, nodes=nodes, servers=servers, structures=structures)
    selected.link()
    return selected


def is_selected_table(snapshot: Snapshot, replica: Row, paths: Container[str]) -> bool:
    """Whether a row of system.replicas is in the snapshot's scope. `paths` are the snapshot's tables."""
    path, scope = replica["zookeeper_path"].rstrip("/"), snapshot.scope or "/"
    if path in paths or is_below(path, scope) or (replica["database"], replica["table"]) in snapshot.targets:
        return True
    return (
        is_named([(replica["database"], replica["table"])], scope) or replica["database"] == snapshot.named_database
    )


def is_selected_database(snapshot: Snapshot, replica: Row) -> bool:
    """Whether a row of system.database_replicas is in the snapshot's scope, even if its znodes do not exist."""
    path, scope = replica["zookeeper_path"], snapshot.scope or "/"
    return path in snapshot.ddl_logs or is_below(path, scope) or replica["database"] == scope.strip('`"')


def _reduced(server: ServerReport, names: Container[object], databases: set[str]) -> ServerReport:
    def is_kept(row: Row, column: str = "database") -> bool:
        return (
            column not in row or row[column] in databases or (row[column], row.get("table", row.get("name"))) in names
        )

    kept = {
        table: [row for row in rows if is_kept(row, DEFINITIONS.get(table, "database"))]
        for table, rows in server.rows.items()
    }
    if "merges" in kept:  # TTL merges of all tables share the server's slots
        others = (row for row in server.rows["merges"] if not is_kept(row))
        kept["merges"] += [row | dict.fromkeys(("database", "table", "result_part_name"), "") for row in others]
    on_disk = [row for row in server.on_disk if is_kept(row)]
    verified = [row for row in server.verified if is_kept(row)]
    not_loaded = [row for row in server.not_loaded if is_kept(row)]
    return replace(server, rows=kept, on_disk=on_disk, verified=verified, not_loaded=not_loaded)
