"""Evaluate the value of a PARTITION clause without blocking the event loop."""

from __future__ import annotations

from functools import partial

from replica.replication.state.stored_table import StoredTable


async def id_of_value(table: StoredTable, value: str) -> str:
    """Return the partition id. Raises as `PartitionKey.id_of`, which may call the SQL engine except for a number."""
    job = partial(table.structure.partition_key.id_of, value)
    return job() if value.isdecimal() else await table.environment.workers.run("evaluate partition", job)
