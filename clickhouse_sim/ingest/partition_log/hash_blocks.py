"""The hashes of one partition in memory: a time-ordered ring of immutable sorted blocks behind one hot buffer.

There is no map of members: a hash is known if some block that is left has it. So a hash that is in two blocks stays
known until the last of them goes, without a count of references.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from clickhouse_sim.ingest.partition_log.hash_search import Halves, halves
from clickhouse_sim.ingest.partition_log.identity import HASH_BYTES

BLOCK_HASHES = 4096
"""A power of two, at which the hot buffer is sealed: 64 KiB, the largest allocation that is ever made."""
BLOCK_BYTES = BLOCK_HASHES * HASH_BYTES


@dataclass(frozen=True, slots=True)
class _Block:
    """Sorted by the first halves; `seconds` has the second halves in the same order."""

    firsts: Halves
    seconds: Halves
    newest: int
    last_offset: int

    def has_any(self, firsts: Halves, seconds: Halves) -> bool:
        """By binary search for all of the hashes at once."""
        left = np.searchsorted(self.firsts, firsts, side="left")
        right = np.searchsorted(self.firsts, firsts, side="right")
        return any(
            bool((self.seconds[left[place] : right[place]] == seconds[place]).any())
            for place in np.flatnonzero(right > left).tolist()
        )


class HashBlocks:
    """Appended to in the order of offsets. `newest` of a block is the latest time of any of its hashes."""

    def __init__(self) -> None:
        self._sealed: deque[_Block] = deque()
        self._hot = bytearray()
        self._hot_newest = 0
        self._hot_last_offset = -1

    def __len__(self) -> int:
        return len(self._sealed) * BLOCK_HASHES + len(self._hot) // HASH_BYTES

    @property
    def size(self) -> int:
        """Return the allocated bytes, rounding the hot buffer up to a power of two."""
        return len(self._sealed) * BLOCK_BYTES + (_doubled(len(self._hot)) if self._hot else 0)

    def append(self, base_offset: int, created_at: int, hashes: bytes) -> None:
        """Add the hashes of consecutive offsets, sealing the hot buffer whenever it is full."""
        taken = 0
        while taken < len(hashes):
            piece = hashes[taken : taken + BLOCK_BYTES - len(self._hot)]
            self._hot += piece
            taken += len(piece)
            self._hot_newest = max(self._hot_newest, created_at)
            self._hot_last_offset = base_offset + taken // HASH_BYTES - 1
            if len(self._hot) == BLOCK_BYTES:
                self._seal()

    def has_any(self, hashes: Sequence[bytes]) -> bool:
        """Whether any of them is known. All that are in the window are; some that are past it may be."""
        firsts, seconds = halves(b"".join(hashes))
        return any(map(self._is_hot, hashes)) or any(block.has_any(firsts, seconds) for block in self._sealed)

    def expire(self, before: int) -> int | None:
        """Drop leading blocks whose hashes are all older than `before`. Return the last dropped offset or None."""
        dropped = None
        while self._sealed and self._sealed[0].newest < before:
            dropped = self._sealed.popleft().last_offset
        if not self._sealed and self._hot and self._hot_newest < before:
            dropped = self._hot_last_offset
            self._start_hot()
        return dropped

    def _is_hot(self, hash: bytes) -> bool:
        """Scan the hot buffer, ignoring unaligned matches."""
        place = self._hot.find(hash)
        while place != -1 and place % HASH_BYTES:
            place = self._hot.find(hash, place + 1)
        return place != -1

    def _seal(self) -> None:
        firsts, seconds = halves(bytes(self._hot))
        order = np.argsort(firsts, kind="stable")
        self._sealed.append(_Block(firsts[order], seconds[order], self._hot_newest, self._hot_last_offset))
        self._start_hot()

    def _start_hot(self) -> None:
        self._hot = bytearray()
        self._hot_newest = 0


def _doubled(size: int) -> int:
    return 1 << max(size - 1, 0).bit_length()
