"""What the special table engines share. By itself, this class is a table that is only declared, such as Kafka."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import pyarrow as pa

from replica.api.commands import CreateSpecialTable, InsertOptions, Mutate, PartOutcome
from replica.api.errors import NotImplementedInModel, OnlyDeclared
from replica.definition.metadata.table_structure import compile_schema
from replica.replication.state.memory import MemoryTable
from replica.replication.state.stored_table import ServerShare
from replica.schema import TableSchema
from replica.storage.runtime.environment import OtherTables

Name = tuple[str, str]


@dataclass(frozen=True, slots=True)
class Neighbours:
    """The other tables of the server."""

    names: Callable[[], list[Name]]
    snapshots: Callable[[list[Name]], Awaitable[OtherTables]]


class SpecialTable(MemoryTable):
    """Methods raise ClickHouseError. A subclass overrides those that its engine supports."""

    definition: CreateSpecialTable
    accepts_inserts = False

    def __init__(self, server: ServerShare, definition: CreateSpecialTable) -> None:
        super().__init__(definition, compile_schema(definition), server.environment.workers)
        self.server = server

    async def load(self) -> None:
        """Read what the table keeps on disk."""

    async def stop(self) -> None:
        """Stop using the disk."""

    async def read(self, others: Neighbours) -> pa.Table:
        """Return the stored columns of all rows."""
        raise self.unsupported("SELECT")

    async def append(
        self, rows: pa.Table, schema: TableSchema, options: InsertOptions | None = None
    ) -> tuple[PartOutcome, ...]:
        raise self.unsupported("INSERT")

    async def clear(self) -> None:
        raise self.unsupported("TRUNCATE")

    async def mutate(self, statement: Mutate) -> None:
        raise self.unsupported("A mutation")

    def unsupported(self, statement: str) -> NotImplementedInModel:
        engine = self.definition.engine
        if self.definition.is_queue:
            return OnlyDeclared(
                f"{statement} is not supported for {self.full_name}: a {engine} table is only declared, and never "
                "connects to its broker. Use the target of a view that reads it, and drop any view that writes to it"
            )
        if self.definition.is_declared:
            return OnlyDeclared(
                f"{statement} is not supported for {self.full_name}: a table with the engine {engine} is only "
                "declared, and has no rows. Use a MergeTree table"
            )
        return NotImplementedInModel(f"{statement} is not supported by storage {engine} of {self.full_name}")
