"""Find the best background merge without examining every part again after each change."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from replica.protocol.part_name import PartName
from replica.protocol.part_set import Mark, ReadablePartSet
from replica.replication.merges.candidates import mergeable_ranges, parts_to_merge
from replica.replication.merges.predicate import LocalMergePredicate, MergePredicate, ranges
from replica.replication.merges.selector import PARTS_OF_LOWEST_BASE, PartToMerge, scored_merge, select_merge
from replica.replication.state.stored_table import StoredTable


class MergeSearch:
    """Remembers each partition's best merge until the partition changes.

    Age also makes merges worthwhile. ClickHouse counts it in whole seconds, so nothing is remembered past the
    current second. `assigned` returns the set that the local predicate depends on, in addition to the active parts.
    """

    def __init__(self, table: StoredTable, assigned: Callable[[], ReadablePartSet]) -> None:
        self._table = table
        self._assigned = assigned
        self._best: dict[str, tuple[float, list[PartToMerge]]] = {}  # with its score, by partition id
        self._inputs: object = None
        self._active_mark: Mark | None = None
        self._assigned_mark: Mark | None = None

    def choose(self, max_bytes: int, predicate: MergePredicate) -> Sequence[PartToMerge] | str:
        """Return the parts to merge, or the reason why there are none."""
        table, settings = self._table, self._table.structure.settings
        partition_ids = None
        if isinstance(predicate, LocalMergePredicate) and not predicate.pinned:
            self._update(self._assigned(), predicate)
            if self._best and max_bytes == settings.max_bytes_to_merge_at_max_space_in_pool:
                return self._best[min(sorted(self._best, reverse=True), key=lambda each: self._best[each][0])][1]
            partition_ids = list(self._best) if max_bytes else []
        found = select_merge(mergeable_ranges(table, predicate, partition_ids), max_bytes, settings)
        return found or "no merge is worthwhile"

    def _update(self, assigned: ReadablePartSet, predicate: MergePredicate) -> None:
        table, active = self._table, self._table.store.active
        inputs = int(table.now()), table.structure.settings, table.mutations.fingerprint()
        in_active, in_assigned = active.changes_since(self._active_mark), assigned.changes_since(self._assigned_mark)
        if in_active is None or in_assigned is None or inputs != self._inputs:
            self._best.clear()
            stale = set(active.partition_ids())
        else:
            stale = self._best.keys() & {part.partition_id for part in (*in_active, *in_assigned)}
            # A part that is only planned takes parts away from merges.
            freeing = [*in_active, *(part for part in in_assigned if part in active or part not in assigned)]
            stale |= self._with_merge_near((each for each in freeing if each.partition_id not in stale), predicate)
        for partition_id in stale:
            self._best.pop(partition_id, None)
            if self._may_merge(names := active.in_partition(partition_id)):
                score, parts = self._select(names, predicate)
                if parts:
                    self._best[partition_id] = score, parts
        self._inputs, self._active_mark, self._assigned_mark = inputs, active.mark(), assigned.mark()

    def _with_merge_near(self, changed: Iterable[PartName], predicate: MergePredicate) -> set[str]:
        """Only the surroundings count: a range longer than `PARTS_OF_LOWEST_BASE` permits no less balance."""
        store, settings = self._table.store, self._table.structure.settings
        distance = max(PARTS_OF_LOWEST_BASE, settings.min_parts_to_merge_at_once)
        near: dict[str, set[PartName]] = {}
        for part in set(changed):
            names = store.active.around(part, distance)
            if self._may_merge(names):
                near.setdefault(part.partition_id, set()).update(names)
        return {partition_id for partition_id, names in near.items() if self._select(names, predicate)[1]}

    def _may_merge(self, names: Sequence[PartName]) -> bool:
        """Return False if there are no two parts, or if even the smallest is too large to merge with its like."""
        store, max_bytes = self._table.store, self._table.structure.settings.max_bytes_to_merge_at_max_space_in_pool
        return len(names) > 1 and any(store[name].bytes_on_disk * 2 <= max_bytes for name in names)

    def _select(self, names: Iterable[PartName], predicate: MergePredicate) -> tuple[float, list[PartToMerge] | None]:
        settings = self._table.structure.settings
        found = ranges(parts_to_merge(self._table, names), predicate)
        return scored_merge(found, settings.max_bytes_to_merge_at_max_space_in_pool, settings)
