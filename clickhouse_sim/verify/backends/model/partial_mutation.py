"""Stop a mutation after one part. ClickHouse replaces each part by itself, and a read can come in between."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from coordinator.api import CoordinationError
from replica.api.errors import TableIsReadOnly
from replica.mutations.loading import load_mutations
from replica.protocol.log_entry import LogEntry
from replica.protocol.part_name import PartName
from replica.state.replicated import TableState

_WAIT_SECONDS = 10.0  # the mutation may fail, or the program may have stopped it
_POLL_SECONDS = 0.002


class PartialMutation:
    """`copies` are the table's replicas. Parts are numbered from 1, in the order of their log entries."""

    def __init__(self, copies: Sequence[TableState]) -> None:
        self._copies = copies
        self._number = 0
        self._new_parts: list[PartName] = []

    async def choose(self, number: int) -> int:
        """Choose that part, or the last one. Return the number of parts to mutate."""
        count = 0
        for table in self._copies:
            with suppress(TableIsReadOnly, CoordinationError):
                await load_mutations(table, table.writable_session())
            count = max(count, sum(bool(table.mutations.pending_for(part)) for part in table.store.active))
        self._number = min(number, count)
        return count

    def holds(self, entry: LogEntry) -> bool:
        if entry.new_part and entry.new_part not in self._new_parts:
            self._new_parts.append(entry.new_part)
        return entry.new_part != self._chosen()

    async def wait(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(_WAIT_SECONDS):
                while self._number and not self._is_applied():
                    await asyncio.sleep(_POLL_SECONDS)

    def _chosen(self) -> PartName | None:
        return self._new_parts[self._number - 1] if 0 < self._number <= len(self._new_parts) else None

    def _is_applied(self) -> bool:
        part = self._chosen()
        return part is not None and all(table.store.active_containing(part) for table in self._copies)
