"""Vectorized search for 128-bit hashes in sidecar rows."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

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
    wanted = frozenset(hashes)
    firsts, _ = halves(b"".join(hashes))
    for row in rows:
        in_row, _ = halves(row.hashes)
        for place in np.flatnonzero(np.isin(in_row, firsts)).tolist():
            hash = row.hashes[place * HASH_BYTES : (place + 1) * HASH_BYTES]
            if hash in wanted:
                yield hash, row.base_offset + place
