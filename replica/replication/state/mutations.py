"""The mutations that a table knows, and their progress on this server.

ClickHouse: ReplicatedMergeTreeQueue.h, `MutationStatus`; StorageMergeTree.h, `current_mutations_by_version`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass

from replica.api.errors import ClickHouseError
from replica.protocol.mutation_entry import ALL_PARTITIONS, MutationEntry
from replica.protocol.part_name import PartName


@dataclass(frozen=True, slots=True)
class Failure:
    part: PartName
    time: float
    error: ClickHouseError

    @property
    def reason(self) -> str:
        return f"Code: {self.error.code}. DB::Exception: {self.error.message}. ({self.error.name})"


@dataclass(slots=True, eq=False)
class Mutation:
    """`forgotten` are the partitions whose block numbers have restarted since the entry's znode got its `czxid`."""

    id: str
    entry: MutationEntry
    czxid: int = 0
    forgotten: frozenset[str] = frozenset()
    is_done: bool = False
    finish_time: float = 0
    failure: Failure | None = None
    last_to_do: PartName | None = None  # see `StoredTable.has_parts_to_do`

    def number_in(self, partition_id: str) -> int:
        """Return its block number, or 0, which is above no part, if it does not cover the partition."""
        numbers = self.entry.block_numbers
        return 0 if partition_id in self.forgotten else numbers.get(partition_id, numbers.get(ALL_PARTITIONS, 0))

    def is_pending_for(self, part: PartName) -> bool:
        return part.data_version < self.number_in(part.partition_id)


class Mutations:
    """Iterates in order of creation, which is also the order of block numbers in every partition."""

    def __init__(self) -> None:
        self._by_id: dict[str, Mutation] = {}
        self._changed = asyncio.Event()
        self.partitions_checked: tuple[int, int] | None = None  # czxid and cversion of `block_numbers`

    def __iter__(self) -> Iterator[Mutation]:
        return iter(list(self._by_id.values()))

    def __len__(self) -> int:
        return len(self._by_id)

    def get(self, mutation_id: str) -> Mutation | None:
        return self._by_id.get(mutation_id)

    def unfinished(self) -> list[Mutation]:
        return [each for each in self if not each.is_done]

    def pending_for(self, part: PartName) -> list[Mutation]:
        return [each for each in self if each.is_pending_for(part)]

    def between(self, source: PartName, result: PartName) -> list[Mutation]:
        """Return the mutations that turn one part into the other."""
        return [each for each in self.pending_for(source) if not each.is_pending_for(result)]

    def numbers(self, partition_id: str) -> list[int]:
        """Return the ascending block numbers in the partition."""
        return [number for each in self if (number := each.number_in(partition_id))]

    def fingerprint(self) -> object:
        """Return a value that changes whenever a mutation is added, removed or finished, or loses a partition."""
        return [(each, each.forgotten, each.is_done) for each in self]

    def add(self, mutation: Mutation) -> None:
        self._by_id[mutation.id] = mutation
        self.notify()

    def remove(self, mutation: Mutation) -> None:
        """Also clear a failure that it shared with other mutations, as it may have been the cause."""
        self._by_id.pop(mutation.id, None)
        for other in self:
            if other.failure is mutation.failure:
                other.failure = None
        self.notify()

    def finish(self, mutation: Mutation, now: float) -> None:
        mutation.is_done, mutation.finish_time, mutation.failure = True, now, None
        self.notify()

    def notify(self) -> None:
        """Wake the callers of `wait`."""
        self._changed.set()
        self._changed = asyncio.Event()

    async def wait(self, seconds: float | None) -> None:
        """Wait until a mutation may have changed, or the time has passed."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._changed.wait()
