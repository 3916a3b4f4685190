"""Stop a mutation halfway. ClickHouse replaces each part by itself, and a read can come in between."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from coordinator.api import CoordinationError
from replica.api.errors import TableIsReadOnly
from replica.protocol.log_entry import LogEntry
from replica.protocol.part_name import PartName
from replica.replication.mutations.loading import load_mutations
from replica.replication.state.replicated import TableState

_WAIT_SECONDS = 10.0  # the mutation may fail, or the program may have stopped it
_POLL_SECONDS = 0.002


class PartialMutation:
    """`copies` are the table's replicas. Parts are numbered from 1, in the order of their log entries."""

    def __init__(self, copies: Sequence[TableState]) -> None:
        self._copies = copies
        self._chosen: set[int] = set()
        self._new_parts: list[PartName] = []

    async def choose(self, number: int) -> int:
        """Choose that part, or all others if it is negative. Return the number of parts that the mutation covers."""
        count = 0
        for table in self._copies:
            with suppress(TableIsReadOnly, CoordinationError):
                await load_mutations(table, table.writable_session())
            count = max(count, sum(bool(table.mutations.pending_for(part)) for part in table.store.active))
        single = min(abs(number), count)
        self._chosen = {part for part in range(1, count + 1) if (part == single) == (number > 0)}
        return count

    def holds(self, entry: LogEntry) -> bool:
        if entry.new_part and entry.new_part not in self._new_parts:
            self._new_parts.append(entry.new_part)
        return entry.new_part not in self._chosen_parts()

    async def wait(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(_WAIT_SECONDS):
                while not self._is_applied():
                    await asyncio.sleep(_POLL_SECONDS)

    def _chosen_parts(self) -> list[PartName]:
        return [part for number, part in enumerate(self._new_parts, 1) if number in self._chosen]

    def _is_applied(self) -> bool:
        parts = self._chosen_parts()
        is_assigned = len(parts) == len(self._chosen)
        return is_assigned and all(table.store.active_containing(part) for part in parts for table in self._copies)
