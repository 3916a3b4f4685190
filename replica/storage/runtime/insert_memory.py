"""Limit the memory of inserts, one by one and in total (MemoryTracker.cpp).

Python cannot count a thread's allocations, so an insert declares what it is about to hold.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

import pyarrow as pa

from replica.api.errors import MemoryLimitExceeded
from replica.definition.metadata.settings import ServerSettings

BLOCK_COPIES = 5
"""Converting, hashing, sorting and encoding a block takes about this many times its size."""

_MIB = 2**20


def advice(settings: str) -> str:
    """Return the remedy for an insert that is too large. Smaller blocks have other ids and are not deduplicated."""
    return (
        f"Raise the server {settings}, or send smaller inserts. Unless you repeat the same insert with "
        "deduplication, omit the rows that are already stored, or these will be duplicated"
    )


def require_memory(size: int, limit_mib: float) -> None:
    """Raise MemoryLimitExceeded if one insert may not use `size` bytes."""
    if size > limit_mib * _MIB:
        raise MemoryLimitExceeded(
            f"Insert memory limit exceeded: would use {math.ceil(size / _MIB):,} MiB, maximum: {limit_mib:,} MiB. "
            + advice("setting max_insert_memory_mib")
        )


def require_server_memory(size: int, limit_mib: float) -> None:
    """Raise MemoryLimitExceeded if the inserts of a server may not use `size` bytes together."""
    if size > limit_mib * _MIB:
        raise MemoryLimitExceeded(
            f"Memory limit for all inserts exceeded: would use {math.ceil(size / _MIB):,} MiB, maximum: "
            f"{limit_mib:,} MiB. Retry later, or raise the server setting max_server_insert_memory_mib"
        )


class InsertMemory:
    """The memory of the running inserts. Thread-safe."""

    def __init__(self, settings: ServerSettings) -> None:
        self.settings = settings
        self.used = 0
        self._lock = threading.Lock()

    @contextmanager
    def reservation(self) -> Iterator[Reservation]:
        """Account for one insert during the `with` block."""
        reservation = Reservation(self)
        try:
            yield reservation
        finally:
            with self._lock:
                self.used -= reservation.size

    def take(self, size: int) -> None:
        with self._lock:
            require_server_memory(self.used + size, self.settings.max_server_insert_memory_mib)
            self.used += size


class Reservation:
    """What one insert holds: its data, and the copies of its largest block. Without `memory`, there is no limit.

    Methods raise MemoryLimitExceeded.
    """

    def __init__(self, memory: InsertMemory | None = None) -> None:
        self._memory = memory
        self._limit_mib = memory.settings.max_insert_memory_mib if memory else math.inf
        self.size = self._largest_block = 0

    @property
    def left(self) -> float:
        """The bytes that the limit of one insert still allows."""
        return self._limit_mib * _MIB - self.size

    def add_data(self, size: int) -> None:
        """Count bytes that are held until the insert ends."""
        require_memory(self.size + size, self._limit_mib)
        if self._memory:
            self._memory.take(size)
        self.size += size

    def hold_block(self, size: int) -> None:
        """Count a block that is about to be written. Blocks are written one at a time."""
        if size > self._largest_block:
            self.add_data(BLOCK_COPIES * (size - self._largest_block))
            self._largest_block = size

    def kept(self, blocks: Iterable[pa.Table]) -> list[pa.Table]:
        """Collect blocks that all stay in memory."""
        kept = []
        for block in blocks:
            self.add_data(block.nbytes)
            kept.append(block)
        return kept


INSERT_MEMORY = InsertMemory(ServerSettings())
"""Servers that share a process also share its memory."""
