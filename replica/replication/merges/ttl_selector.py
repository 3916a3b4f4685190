"""Choose parts with expired data for a merge. ClickHouse: TTLMergeSelector.cpp, MergeSelectorApplier.cpp."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from replica.protocol.log_entry import MergeType
from replica.protocol.part_name import PartName
from replica.replication.merges.candidates import Choice, mergeable_ranges
from replica.replication.merges.predicate import MergePredicate
from replica.replication.merges.search import MergeSearch
from replica.replication.merges.selector import PartToMerge
from replica.replication.state.stored_table import StoredTable
from replica.storage.parts.part_store import StoredPart


def background_choices(
    table: StoredTable, search: MergeSearch, max_bytes: int, ttl_merges_left: int
) -> list[tuple[MergeType, Choice]]:
    """Return the kinds of merge to try, in order of priority."""
    if not table.merges_in_background:
        return []
    settings = table.structure.settings
    choices: list[tuple[MergeType, Choice]] = []
    if table.structure.ttl_rules and ttl_merges_left > 0 and max_bytes and table.applies_ttl:
        choices.append((MergeType.TTL_DROP, partial(_wholly_expired, table)))
        if not settings.ttl_only_drop_parts:
            choices.append((MergeType.TTL_DELETE, partial(_partly_expired, table, max_bytes)))
    return [*choices, (MergeType.REGULAR, partial(search.choose, max_bytes))]


def record_assignment(table: StoredTable, merge_type: MergeType, result: PartName) -> None:
    """After a TTLDelete merge, postpone the next one in its partition."""
    if merge_type is MergeType.TTL_DELETE:
        table.next_ttl_merge[result.partition_id] = table.now() + table.structure.settings.merge_with_ttl_timeout


def _with_expired_data(table: StoredTable) -> list[StoredPart]:
    now = int(table.now())

    def has_expired(name: PartName) -> bool:
        return any(min(each.min, each.max) <= now for each in table.store[name].ttl)

    return [table.store[name] for name in table.expired_filter.apply(table.store.active, has_expired, now)]


def _wholly_expired(table: StoredTable, predicate: MergePredicate) -> Sequence[PartToMerge] | str:
    times = {part.name: max(each.max for each in part.ttl) for part in _with_expired_data(table)}
    return _select(table, times, float("inf"), predicate)


def _partly_expired(table: StoredTable, max_bytes: int, predicate: MergePredicate) -> Sequence[PartToMerge] | str:
    times = {
        part.name: min(each.min for each in part.ttl)
        for part in _with_expired_data(table)
        if table.next_ttl_merge.get(part.name.partition_id, 0) <= table.now()
    }
    return _select(table, times, max_bytes, predicate)


def _select(
    table: StoredTable, times: Mapping[PartName, int], room: float, predicate: MergePredicate
) -> Sequence[PartToMerge] | str:
    """Return the part that expired first, with as many expired neighbours as fit."""
    expired = {name for name, time in times.items() if time <= table.now()}
    centres = [
        (times[part.name], adjacent, at)
        for adjacent in mergeable_ranges(table, predicate, {name.partition_id for name in expired})
        for at, part in enumerate(adjacent)
        if part.name in expired and part.bytes <= room
    ]
    if not centres:
        return "no part has expired data"
    _, adjacent, at = min(centres, key=lambda centre: centre[0])
    most = table.structure.settings.max_parts_to_merge_at_once or len(adjacent)
    chosen: list[PartToMerge] = []
    for side in (adjacent[at::-1], adjacent[at + 1 :]):
        for part in side:
            if part.name not in expired or part.bytes > room or len(chosen) == most:
                break
            chosen.append(part)
            room -= part.bytes
    return sorted(chosen, key=lambda part: part.name)
