"""A Memory or Null table (StorageMemory.cpp, StorageNull.cpp): no parts, no deduplication, empty after a restart."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

import pyarrow as pa

from replica.api.commands import CreateMemoryTable, InsertOptions, PartOutcome
from replica.api.commands.inserts import accepted
from replica.dedup.mode import Deduplication
from replica.definition.expression.conversion import converted
from replica.definition.metadata.clauses import engine_name
from replica.schema import TableSchema
from replica.storage.runtime.environment import Workers


class MemoryTable:
    """The inserted blocks, in order. A Null table keeps none."""

    def __init__(self, definition: CreateMemoryTable, schema: TableSchema, workers: Workers) -> None:
        self.definition = definition
        self.schema = schema
        self.workers = workers
        self.full_name = f"{definition.database}.{definition.table}"
        self.deduplication = Deduplication(False, f"ENGINE = {engine_name(definition)}")
        self._blocks: list[pa.Table] = []
        self._changing = asyncio.Lock()

    async def append(
        self, rows: pa.Table, schema: TableSchema, options: InsertOptions | None = None
    ) -> tuple[PartOutcome, ...]:
        """Add rows with all stored columns of `schema`, which may precede an ALTER. Raises as `converted`."""
        if rows.num_rows and not self.definition.discards:
            async with self._changing:
                self._blocks.append(await self._converted(rows, schema, self.schema))
        return accepted(rows.num_rows)

    async def redefine(
        self, definition: CreateMemoryTable, schema: TableSchema, save: Callable[[CreateMemoryTable], Awaitable[None]]
    ) -> None:
        """Convert the rows and `save` the definition. If either raises, nothing has changed."""
        async with self._changing:
            rows = await self._converted(self.rows(), self.schema, schema)
            await save(definition)
            self.definition, self.schema = definition, schema
            self._blocks[:] = [rows] if self._blocks else []  # it may have been truncated meanwhile

    async def _converted(self, rows: pa.Table, old: TableSchema, new: TableSchema) -> pa.Table:
        if old.layout == new.layout:
            return rows
        return await self.workers.run("rewrite rows", partial(converted, rows, old, new, new.stored.names))

    def rows(self) -> pa.Table:
        return pa.concat_tables([self.schema.stored.arrow_schema.empty_table(), *self._blocks])

    async def rewrite(self, job: Callable[[pa.Table], pa.Table]) -> None:
        """Replace the present rows by the job's result. Inserts wait while it runs."""
        async with self._changing:
            rows = await self.workers.run("rewrite rows", partial(job, self.rows()))
            self._blocks[:] = [rows] if self._blocks else []

    async def clear(self) -> None:
        self._blocks.clear()
