"""Reduce a snapshot to what is selected, so that a shared file does not include other tables."""

from __future__ import annotations

from collections.abc import Container
from dataclasses import replace

from clickhouse_sim.inspector.sources.discovery import is_below
from clickhouse_sim.inspector.sources.snapshot import ServerReport, Snapshot, Structure, child_of


def only_selected(snapshot: Snapshot, names: Container[object]) -> Snapshot:
    """`names` has the (database, table) pairs whose system table rows are kept."""
    locks = [path for table in snapshot.tables for path in snapshot.zero_copy_paths(table) if path in snapshot.nodes]
    structures = {
        path: structure
        for path, structure in snapshot.structures.items()
        if structure is Structure.ZERO_COPY or (snapshot.scope.startswith("/") and is_below(path, snapshot.scope))
    }
    hosts = [path for path in snapshot.paths(Structure.DDL_HOSTS) if path in structures and path in snapshot.nodes]
    paths = [*snapshot.tables, *snapshot.ddl_logs, *locks, *hosts]
    for path in paths:
        paths.extend(child_of(path, name) for name in snapshot.nodes[path].children)
    nodes = {path: replace(snapshot.nodes[path]) for path in paths}
    servers = [_reduced(server, names) for server in snapshot.servers]
    selected = replace(snapshot, nodes=nodes, servers=servers, structures=structures)
    selected.link()
    return selected


def _reduced(server: ServerReport, names: Container[object]) -> ServerReport:
    kept = {
        table: [row for row in rows if "table" not in row or (row["database"], row["table"]) in names]
        for table, rows in server.rows.items()
    }
    if "merges" in kept:  # TTL merges of all tables share the server's slots
        others = (row for row in server.rows["merges"] if (row["database"], row["table"]) not in names)
        kept["merges"] += [row | dict.fromkeys(("database", "table", "result_part_name"), "") for row in others]
    on_disk = [row for row in server.on_disk if (row["database"], row["table"]) in names]
    verified = [row for row in server.verified if (row["database"], row["table"]) in names]
    return replace(server, rows=kept, on_disk=on_disk, verified=verified)
