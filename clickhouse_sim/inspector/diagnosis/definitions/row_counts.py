"""Decide from system.parts whether two copies of a table have different rows, although they merge independently.

For each partition, the parts of one copy give a lower bound for the rows of any copy that received the same inserts.
A copy below that bound lacks rows. For example, with parts of 100 and 30 rows, of which the first is merged:

    MergeTree                                   130
    MergeTree, if the TTL of the first expires   30
    ReplacingMergeTree                          100, because the 30 may replace rows of the first part
    CollapsingMergeTree                           0, because rows may cancel each other
    any engine, if the other copy never merged  130
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from math import inf

from clickhouse_sim.inspector.model.copies import Copy, Definition
from clickhouse_sim.inspector.model.entries import decode_part
from clickhouse_sim.inspector.sources.snapshot import Row
from clickhouse_sim.inspector.sources.system_tables import PART_HASH, unix_time
from clickhouse_sim.inspector.syntax import clauses

_ONE_ROW_PER_KEY = ("ReplacingMergeTree", "SummingMergeTree", "AggregatingMergeTree", "CoalescingMergeTree")
READ_SECONDS = 600  # the servers are read after the snapshot's time


def partitions(parts: Iterable[Row]) -> dict[str, list[Row]]:
    found = defaultdict(list)
    for row in parts:
        if part := decode_part(row["name"]):
            found[part.partition_id].append(row)
    return found


def lacking_partitions(copy: Copy, other: Copy, now: float, written_before: float = inf) -> set[str]:
    """Return the partitions in which `other` lacks rows of the parts that `copy` wrote before that time."""
    if not (copy.definition and other.definition):
        return set()
    own, theirs = partitions(copy.parts), partitions(other.parts)
    if copy.definition.keys.partition(" ORDER BY ")[0] != other.definition.keys.partition(" ORDER BY ")[0]:
        own, theirs = {"all": copy.parts}, {"all": other.parts}
    is_unmerged, found = _has_never_merged(other), set()
    for partition, parts in own.items():
        settled = [row for row in parts if unix_time(row["modification_time"]) <= written_before]
        lasting = [row for row in settled if _is_lasting(row, copy.definition, now)]
        others = theirs.get(partition, [])
        least = _rows(settled) if is_unmerged else _least_rows(lasting, copy.definition)
        if least > _rows(others) or (lasting == parts and _are_other_inserts(parts, others)):
            found.add(partition)
    return found


def has_parts_of(copy: Copy, other: Copy) -> bool:
    """Whether the checksums prove that `copy` has every part of `other`."""
    return all(row[PART_HASH] for row in other.parts) and _hashes(other.parts) <= _hashes(copy.parts)


def _hashes(parts: list[Row]) -> Counter[tuple[str, str]]:
    return Counter((partition, row[PART_HASH]) for partition, rows in partitions(parts).items() for row in rows)


def _rows(parts: list[Row]) -> int:
    return sum(row["rows"] for row in parts)


def _is_inserted(row: Row) -> bool:
    part = decode_part(row["name"])
    return part is not None and not (part.level or part.mutation)


def _has_never_merged(copy: Copy) -> bool:
    """A non-replicated table numbers its inserts from 1, across partitions."""
    parts = filter(None, (decode_part(row["name"]) for row in copy.parts if _is_inserted(row)))
    numbers = sorted(part.min_block for part in parts)
    return bool(numbers) and not copy.status and numbers == list(range(1, len(copy.parts) + 1)) and not _has_ttl(copy)


def _has_ttl(copy: Copy) -> bool:
    return copy.definition is not None and " TTL " in copy.definition.keys


def _is_lasting(row: Row, definition: Definition, now: float) -> bool:
    """Whether no merge could have deleted rows of the part, by TTL or after a lightweight DELETE."""
    expires = unix_time(row["delete_ttl_info_min"])
    is_expiring = 0 < expires < now + READ_SECONDS
    # delete_ttl_info_min does not cover the rules that delete only some rows.
    has_partial_ttl = len(clauses(definition.keys, "WHERE", "GROUP BY")) > 1
    return not (is_expiring or row["has_lightweight_delete"] or has_partial_ttl)


def _least_rows(parts: list[Row], definition: Definition) -> int:
    if definition.engine == "MergeTree":
        return _rows(parts)
    has_is_deleted = definition.engine == "ReplacingMergeTree" and "," in definition.arguments
    if definition.engine not in _ONE_ROW_PER_KEY or has_is_deleted:
        return 0
    merged = (row["rows"] for row in parts if (part := decode_part(row["name"])) and part.level)
    return max(merged, default=min(1, len(parts)))


def _are_other_inserts(parts: list[Row], others: list[Row]) -> bool:
    """Whether unmerged parts of the same sizes have other contents, as behind a round-robin load balancer."""
    if not all(map(_is_inserted, (*parts, *others))):
        return False
    if sorted(row["rows"] for row in parts) != sorted(row["rows"] for row in others):
        return False
    column = PART_HASH if all(row[PART_HASH] for row in (*parts, *others)) else "bytes_on_disk"  # 18.16 has no hash
    return sorted(row[column] for row in parts) != sorted(row[column] for row in others)
