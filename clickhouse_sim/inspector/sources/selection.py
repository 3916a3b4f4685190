"""Reduce a snapshot to its selected tables, so that a shared file does not include the others."""

from __future__ import annotations

from collections.abc import Container
from dataclasses import replace

from clickhouse_sim.inspector.sources.snapshot import ServerReport, Snapshot, child_of


def only_selected(snapshot: Snapshot, names: Container[object]) -> Snapshot:
    """`names` has the (database, table) pairs whose system table rows are kept."""
    paths = list(snapshot.tables)
    for path in paths:
        paths.extend(child_of(path, name) for name in snapshot.nodes[path].children)
    nodes = {path: replace(snapshot.nodes[path]) for path in paths}
    selected = replace(snapshot, nodes=nodes, servers=[_reduced(server, names) for server in snapshot.servers])
    selected.link()
    return selected


def _reduced(server: ServerReport, names: Container[object]) -> ServerReport:
    kept = {
        table: [row for row in rows if (row["database"], row["table"]) in names]
        for table, rows in server.rows.items()
    }
    return replace(server, rows=kept)
