"""A Memory or Null table (StorageMemory.cpp, StorageNull.cpp): no parts, no deduplication, empty after a restart."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import pyarrow as pa

from replica.api.commands import CreateMemoryTable, InsertStatus, PartOutcome
from replica.dedup.mode import Deduplication
from replica.metadata.clauses import engine_name
from replica.runtime.environment import Workers
from replica.schema import TableSchema


class MemoryTable:
    """The inserted blocks, in order. A Null table keeps none."""

    def __init__(self, definition: CreateMemoryTable, schema: TableSchema, workers: Workers) -> None:
        self.definition = definition
        self.schema = schema
        self.workers = workers
        self.full_name = f"{definition.database}.{definition.table}"
        self.deduplication = Deduplication(False, f"ENGINE = {engine_name(definition)}")
        self._blocks: list[pa.Table] = []

    def append(self, rows: pa.Table) -> tuple[PartOutcome, ...]:
        """Add rows that have all stored columns."""
        if rows.num_rows and not self.definition.discards:
            self._blocks.append(rows)
        return accepted(rows.num_rows)

    def rows(self) -> pa.Table:
        return pa.concat_tables([self.schema.stored.arrow_schema.empty_table(), *self._blocks])

    async def rewrite(self, job: Callable[[pa.Table], pa.Table]) -> None:
        """Replace the present rows by the job's result, keeping rows that are inserted while it runs."""
        while self._blocks:
            blocks = list(self._blocks)
            rows = await self.workers.run("rewrite rows", partial(job, self.rows()))
            if self._blocks and self._blocks[0] is blocks[0]:  # neither truncated nor rewritten meanwhile
                self._blocks[: len(blocks)] = [rows]
                return

    def truncate(self) -> None:
        self._blocks.clear()


def accepted(rows: int) -> tuple[PartOutcome, ...]:
    """Return the outcome of rows that went into a table without parts."""
    return (PartOutcome("all", InsertStatus.STORED, rows),) if rows else ()
