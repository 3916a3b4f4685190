"""Read a system table from the state of a server."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import pyarrow as pa

from replica.api.commands import Dependent
from replica.server.service.components import Components
from replica.server.system_tables import SYSTEM_TABLES, scan_system_table, system_table
from replica.server.system_tables.asked import Asked
from replica.server.system_tables.partition_values import load_partition_values


async def scan_system(server: Components, table: str, columns: list[str] | None, paths: Sequence[str]) -> pa.Table:
    """Return the rows of `system.<table>`. See `Server.scan`."""
    await server.started.wait()
    if "partition" in (columns or [column.name for column in system_table(table).columns.columns]):
        for _, stored in sorted(server.registry.tables.items()):
            await load_partition_values(stored.state)
    rows = await scan_system_table(table, replace(_asked(server, paths), columns=columns))
    return rows if columns is None else rows.select(columns)


def _asked(server: Components, paths: Sequence[str]) -> Asked:
    assert server.share is not None
    states = server.stored_tables()
    shown = [server.registry.shown((view.database, view.table)) for view in server.views]
    dependents = [
        (view, server.views.columns((view.database, view.table))) for view in shown if isinstance(view, Dependent)
    ]
    return Asked(
        server.config.name,
        server.config.confirmed_macros,
        server.share,
        states,
        server.async_inserts,
        paths,
        dependents,
        entities=server.entities.all,
        ddl_statements=server.ddl_queue.worker.statements if server.ddl_queue.worker else None,
        memory=list(server.registry.memory.values()),
        refreshes=list(server.refreshes.tasks.values()),
        modified=server.note_definitions(),
        databases=[database for _, database in sorted(server.registry.databases.items())],
        database_workers=[worker for _, worker in sorted(server.registry.replicated_databases.items())],
        system_tables=SYSTEM_TABLES,
        queries=server.queries,
        view_links=server.views.links,
        distributed=[table for _, table in sorted(server.views.distributed.items())],
        dropped=server.drops.delayed,
        detached=[
            (definition, name in server.registry.permanently_detached)
            for name, definition in sorted(server.registry.detached.items())
        ],
    )
