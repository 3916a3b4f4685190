"""The partitions that OPTIMIZE considers, and how it chooses their parts."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from replica.merges.predicate import MergePredicate, ranges, whole_partition
from replica.merges.selector import PartToMerge, select_merge
from replica.mutations.rewrite import next_version
from replica.protocol.part_name import PartName
from replica.state.optimize import Optimize
from replica.state.stored_table import StoredTable
from replica.storage.part_store import StoredPart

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


def parts_to_merge(table: StoredTable) -> list[PartToMerge]:
    """The parts that are active now."""
    now = table.now()
    return [
        PartToMerge(part.name, part.bytes_on_disk, now - part.modification_time)
        for part in table.store.active_parts()
    ]


def parts_to_mutate(table: StoredTable, predicate: MergePredicate) -> Iterator[tuple[StoredPart, PartName, int]]:
    """Yield each unassigned active part that needs a mutation, with the values of `next_version`."""
    for part in table.store.active_parts() if table.mutations else ():
        if (version := next_version(table, part.name)) and predicate.why_not_part(part.name) is None:
            yield part, *version


def choices(table: StoredTable, asked: Optimize) -> list[tuple[str, Choice]]:
    """Return each partition with its selector. A selector over all partitions has an empty name.

    A partition that is named, or that is one of all for FINAL, is merged whole; only else the selector chooses.
    """
    if asked.partition_id is not None:
        return [(asked.partition_id, partial(_whole, table, asked.partition_id, asked.final))]
    if asked.final:
        partitions = sorted({part.name.partition_id for part in table.store.active_parts()})
        return [(partition, partial(_whole, table, partition, asked.final)) for partition in partitions]
    return [("", partial(_best, table))]


def by_itself(table: StoredTable, max_bytes: int) -> Choice:
    """Return the selector of background merges."""
    return lambda predicate: (
        select_merge(ranges(parts_to_merge(table), predicate), max_bytes, table.structure.settings)
        or "no merge is worthwhile"
    )


def _whole(
    table: StoredTable, partition_id: str, final: bool, predicate: MergePredicate
) -> Sequence[PartToMerge] | str:
    return whole_partition(partition_id, parts_to_merge(table), predicate, final=final)


def _best(table: StoredTable, predicate: MergePredicate) -> Sequence[PartToMerge] | str:
    settings = table.structure.settings
    max_bytes = settings.max_bytes_to_merge_at_max_space_in_pool
    found = select_merge(ranges(parts_to_merge(table), predicate), max_bytes, settings, aggressive=True)
    return found or "no adjacent parts can be merged now"
