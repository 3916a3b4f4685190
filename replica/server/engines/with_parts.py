"""What replicated and non-replicated MergeTree tables do alike. ClickHouse: MergeTreeData."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Generic, TypeVar

import pyarrow as pa

from replica.api.commands import BlockOutcome, CreateTable, InsertOptions
from replica.dedup.tokens import SourceToken
from replica.replication.insert.dependents import DIRECT, Route
from replica.replication.insert.sink import insert_block, insert_tokens
from replica.replication.state.stored_table import StoredTable

State = TypeVar("State", bound=StoredTable)


class TableWithParts(Generic[State]):
    """A table's state, the task that does its background work, and its inserts."""

    def __init__(self, state: State) -> None:
        self.state = state
        self._life: asyncio.Task[None] | None = None

    @property
    def definition(self) -> CreateTable:
        return self.state.definition

    async def _stop_background_work(self) -> None:
        if self._life is not None:
            self._life.cancel()
            await asyncio.wait([self._life])

    async def insert(
        self, options: InsertOptions, source_number: int, block: pa.Table, route: Route = DIRECT
    ) -> BlockOutcome:
        with self.state.requests.insert():
            return await insert_block(self.state, options, source_number, block, route)

    async def insert_together(
        self, options: InsertOptions, tokens: Sequence[SourceToken], block: pa.Table, route: Route = DIRECT
    ) -> BlockOutcome:
        """Insert a batch of asynchronous inserts. `tokens` has one for each, in the order of the rows."""
        with self.state.requests.insert():
            return await insert_tokens(self.state, options, tokens, block, route, is_async=True)

    async def alter_settings(self, definition: CreateTable) -> None:
        """Apply a definition that differs only in its settings."""
        self.state.change_settings(definition)
