"""Mutations of a Memory table, which run at once and leave no entry (ClickHouse: StorageMemory.cpp, `mutate`)."""

from __future__ import annotations

from functools import partial

import pyarrow as pa

from replica.api.commands import Mutate
from replica.replication.mutations.rewrite import read_commands
from replica.replication.mutations.rows import RowMutator
from replica.replication.mutations.validation import ANY_PART, check_commands, without_session
from replica.replication.state.memory import MemoryTable
from replica.replication.state.stored_table import ServerShare


async def mutate_memory(server: ServerShare, table: MemoryTable, statement: Mutate) -> None:
    """Raises ClickHouseError, and has then changed nothing."""
    statement = await without_session(server, statement, table.schema)
    commands, others = await read_commands(server, [statement.commands])
    await table.workers.run("check mutation", partial(check_commands, table.definition, statement, commands))

    def job(rows: pa.Table) -> pa.Table:
        mutator = RowMutator(table.schema, ANY_PART, server.environment.query_engine, others)
        for command in commands:
            rows = mutator.apply(command, rows)
        return rows

    await table.rewrite(job)
