"""Vectorized search for 128-bit hashes in sidecar rows."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate

import numpy as np
from numpy.typing import NDArray

from clickhouse_sim.ingest.partition_log.identity import HASH_BYTES
from clickhouse_sim.ingest.partition_log.storage import TxnsRow

Halves = NDArray[np.uint64]


def halves(hashes: bytes) -> tuple[Halves, Halves]:
    """The first and the second eight bytes of each hash."""
    pairs = np.frombuffer(hashes, dtype=">u8").reshape(-1, 2)
    return pairs[:, 0].astype(np.uint64), pairs[:, 1].astype(np.uint64)


def grouped(found: Iterable[tuple[bytes, int]]) -> dict[bytes, list[int]]:
    """The offsets of each hash, as they come."""
    offsets_of: dict[bytes, list[int]] = {}
    for hash, offset in found:
        offsets_of.setdefault(hash, []).append(offset)
    return offsets_of


def occurrences(hashes: Sequence[bytes], rows: Iterable[TxnsRow]) -> Iterator[tuple[bytes, int]]:
    """Every hash that a row has with its offset, in the order of the rows."""
    wanted, rows = frozenset(hashes), list(rows)
    stored = b"".join(row.hashes for row in rows)  # one search for all rows, since many hold a single hash
    starts = list(accumulate((len(row.hashes) for row in rows), initial=0))
    is_wanted_prefix = np.zeros(2**16, dtype=bool)
    is_wanted_prefix[_prefixes(b"".join(hashes))] = True
    for start in (np.flatnonzero(is_wanted_prefix[_prefixes(stored)]) * HASH_BYTES).tolist():
        if (hash := stored[start : start + HASH_BYTES]) in wanted:
            row = bisect_right(starts, start) - 1
            yield hash, rows[row].base_offset + (start - starts[row]) // HASH_BYTES


def _prefixes(hashes: bytes) -> NDArray[np.uint16]:
    """Return the first two bytes of each hash."""
    return np.frombuffer(hashes, dtype=np.uint16)[:: HASH_BYTES // 2]
