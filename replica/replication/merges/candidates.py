"""The partitions that OPTIMIZE considers, and how it chooses their parts."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial

from replica.api.commands.tables import ALREADY_MERGED
from replica.protocol.part_name import PartName
from replica.replication.merges.predicate import KeeperMergePredicate, MergePredicate, ranges, whole_partition
from replica.replication.merges.selector import PartToMerge, select_merge
from replica.replication.state.mutations import Mutation
from replica.replication.state.optimize import Optimize
from replica.replication.state.stored_table import StoredTable

Choice = Callable[[MergePredicate], "Sequence[PartToMerge] | str"]
"""Parts that may become one by the predicate, in order, or the reason why there are none."""

_FEW_PARTS = 50
_PAUSE_SECONDS_PER_PART = 0.002


async def pace_selection(table: StoredTable, queue_length: int = 0) -> None:
    """Pause after a selection that assigned nothing, in proportion to its cost.

    Selection examines every part, so running it after each insert or fetch would make their cost quadratic.
    """
    examined = table.store.active_count() + queue_length
    if examined > _FEW_PARTS and not table.mutations.unfinished():
        await asyncio.sleep(examined * _PAUSE_SECONDS_PER_PART)


def parts_to_merge(table: StoredTable, names: Iterable[PartName]) -> list[PartToMerge]:
    """Describe these active parts for the selector."""
    now, parts = table.now(), map(table.store.__getitem__, names)
    return [PartToMerge(part.name, part.bytes_on_disk, now - part.modification_time) for part in parts]


def mergeable_ranges(
    table: StoredTable, predicate: MergePredicate, partition_ids: Iterable[str] | None = None
) -> list[list[PartToMerge]]:
    """Return the ranges of active parts in these partitions, by default in all that the predicate can allow."""
    if partition_ids is None and isinstance(predicate, KeeperMergePredicate):
        partition_ids = predicate.committing_blocks
    return ranges(parts_to_merge(table, table.store.active.copy(partition_ids)), predicate)


def parts_to_mutate(
    table: StoredTable, predicate: MergePredicate, alters: Sequence[Mutation] = ()
) -> Iterator[PartName]:
    """Yield each unassigned active part that needs a mutation, unless it has passed one of `alters`."""

    def is_due(part: PartName) -> bool:
        has_passed = any(0 < each.number_in(part.partition_id) <= part.data_version for each in alters)
        return bool(table.mutations.pending_for(part)) and not has_passed

    if table.mutations:
        due = table.unmutated_filter.apply(table.store.active, is_due, (table.mutations.fingerprint(), alters))
        yield from (part for part in due if predicate.why_not_part(part) is None)


def choices(table: StoredTable, asked: Optimize) -> list[tuple[str, Choice]]:
    """Return each partition with its selector. A selector over all partitions has an empty name.

    A partition that is named, or that is one of all for FINAL, is merged whole; only else the selector chooses.
    """
    if asked.partition_id is not None:
        return [(asked.partition_id, partial(_whole, table, asked.partition_id, asked))]
    if asked.final:
        partitions = table.store.active.partition_ids()
        return [(partition, partial(_whole, table, partition, asked)) for partition in partitions]
    return [("", partial(_best, table))]


def _whole(
    table: StoredTable, partition_id: str, asked: Optimize, predicate: MergePredicate
) -> Sequence[PartToMerge] | str:
    parts = parts_to_merge(table, table.store.active.in_partition(partition_id))
    if asked.final and asked.skip_merged_partitions and len(parts) == 1 and _is_merged(table, parts[0].name):
        return ALREADY_MERGED
    return whole_partition(partition_id, parts, predicate, final=asked.final)


def _is_merged(table: StoredTable, name: PartName) -> bool:
    """A part from before the table's TTL still needs a merge (`selectAllPartsToMergeWithinPartition`)."""
    return name.level > 0 and (not table.structure.ttl_rules or bool(table.store[name].ttl))


def _best(table: StoredTable, predicate: MergePredicate) -> Sequence[PartToMerge] | str:
    settings = table.structure.settings
    max_bytes = settings.max_bytes_to_merge_at_max_space_in_pool
    found = select_merge(mergeable_ranges(table, predicate), max_bytes, settings, aggressive=True)
    return found or "no adjacent parts can be merged now"
