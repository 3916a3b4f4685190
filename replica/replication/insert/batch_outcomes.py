"""Split the outcome of an asynchronous batch into one outcome per insert."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np
import pyarrow as pa

from replica.api.commands import InsertStatus, PartOutcome
from replica.dedup.info import DeduplicationInfo
from replica.definition.metadata.table_structure import TableStructure


def shares_of(
    info: DeduplicationInfo,
    structure: TableStructure,
    parts: Sequence[PartOutcome],
    *,
    deduplicated: bool,
    stored: pa.Table,
) -> tuple[tuple[PartOutcome, ...], ...]:
    """Return each token's outcomes, in token order: one per partition in which it has rows. A pure worker job.

    Of identical inserts in one batch, the first is stored and the others are its duplicates. If a part is unknown or
    not stored, its duplicates of earlier parts are unknown too, because their quorum was not awaited.
    """
    by_partition = {part.partition_id: part for part in parts}
    shares: list[list[PartOutcome]] = [[] for _ in info.tokens]
    for partition_id, numbers in structure.partition_key.row_numbers(stored):
        part = by_partition[partition_id]
        seen: set[str] = set()
        for offset in info.tokens_of(numbers):
            first, end = info.range_of(offset)
            rows = int(np.count_nonzero((numbers >= first) & (numbers < end)))
            hashes = info.hashes(offset, partition_id, (0, 0), (stored, numbers)) if deduplicated else []
            ids = [claimed.block_id for claimed in hashes]
            shares[offset].append(_share(part, rows, ids, repeated=not seen.isdisjoint(ids)))
            seen.update(ids)
    return tuple(map(tuple, shares))


def _share(part: PartOutcome, rows: int, ids: Sequence[str], *, repeated: bool) -> PartOutcome:
    """Return one insert's share of a part's outcome."""
    known = {block_id: part.known_ids[block_id] for block_id in ids if block_id in part.known_ids}
    names = ", ".join(dict.fromkeys(filter(None, known.values())))
    share = replace(part, rows=rows, block_id=",".join(ids), known_ids=known, duplicate_of=names, removed_rows=0)
    if part.status not in (InsertStatus.STORED, InsertStatus.DUPLICATE):
        is_hidden = known and part.status is not InsertStatus.UNKNOWN  # its rows may be in an earlier part
        return replace(share, status=InsertStatus.UNKNOWN, error_code=0) if is_hidden else share
    if known:
        return replace(share, status=InsertStatus.DUPLICATE, part_name=names, removed_rows=rows, error="")
    if repeated:
        return replace(share, status=InsertStatus.DUPLICATE, duplicate_of=part.part_name, removed_rows=rows)
    return replace(share, duplicate_since=0.0)
