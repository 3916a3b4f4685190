"""The set of active parts: no two members overlap, a part that is added replaces those it contains.

Source of the rules: ClickHouse's `ActiveDataPartSet`.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable, Iterator
from operator import attrgetter
from typing import Protocol

from replica.api.errors import LogicalError
from replica.protocol.part_name import PartName

_first_block = attrgetter("min_block")
_CHANGES_KEPT = 512

Mark = tuple[list[PartName], int]
"""A moment in the history of one set."""


class ReadablePartSet(Protocol):
    """What may be asked of a set of active parts by those who must not change it."""

    def __iter__(self) -> Iterator[PartName]: ...

    def __reversed__(self) -> Iterator[PartName]: ...

    def __len__(self) -> int: ...

    def __contains__(self, part: object) -> bool: ...

    def containing(self, part: PartName) -> PartName | None: ...

    def covered_by(self, part: PartName) -> list[PartName]: ...

    def copy(self, partition_ids: Iterable[str] | None = None) -> PartSet: ...

    def partition_ids(self) -> list[str]: ...

    def in_partition(self, partition_id: str) -> list[PartName]: ...

    def around(self, part: PartName, distance: int) -> list[PartName]: ...

    def mark(self) -> Mark: ...

    def changes_since(self, mark: Mark | None) -> list[PartName] | None: ...


class PartSet:
    """Active parts, sorted by partition and blocks."""

    def __init__(self, parts: Iterable[PartName] = ()) -> None:
        # Members of a partition are disjoint, so their order by first block is their order by every block.
        self._partitions: dict[str, list[PartName]] = {}
        self._ids: list[str] = []  # of the partitions with members, sorted
        self._count = 0
        self._changes: list[PartName] = []
        for part in parts:
            self.add(part)

    def __iter__(self) -> Iterator[PartName]:
        for partition_id in self._ids:
            yield from self._partitions[partition_id]

    def __reversed__(self) -> Iterator[PartName]:
        for partition_id in reversed(self._ids):
            yield from reversed(self._partitions[partition_id])

    def __len__(self) -> int:
        return self._count

    def __contains__(self, part: object) -> bool:
        return isinstance(part, PartName) and self.containing(part) == part

    def __repr__(self) -> str:
        return f"PartSet({', '.join(map(str, self))})"

    def largest_partition(self) -> tuple[int, str]:
        """How many members the partition with the most of them has, and its id; (0, "") without members."""
        return max(zip(map(len, self._partitions.values()), self._partitions, strict=True), default=(0, ""))

    def copy(self, partition_ids: Iterable[str] | None = None) -> PartSet:
        """Return an independent set with the members of these partitions, by default of all."""
        twin = PartSet()
        twin._ids = sorted(self._partitions if partition_ids is None else self._partitions.keys() & partition_ids)
        twin._partitions = {partition_id: self.in_partition(partition_id) for partition_id in twin._ids}
        twin._count = sum(map(len, twin._partitions.values()))
        return twin

    def partition_ids(self) -> list[str]:
        return list(self._ids)

    def in_partition(self, partition_id: str) -> list[PartName]:
        return list(self._partitions.get(partition_id, ()))

    def around(self, part: PartName, distance: int) -> list[PartName]:
        """Return the members that overlap the part, and up to `distance` members of its partition on each side."""
        members = self._partitions.get(part.partition_id, [])
        start, end = _overlapping(members, part)
        return members[max(0, start - distance) : end + distance]

    def mark(self) -> Mark:
        return self._changes, len(self._changes)

    def changes_since(self, mark: Mark | None) -> list[PartName] | None:
        """Return the parts that were added or removed, without those that an added part replaced.

        Return None if the mark is too old or belongs to another set.
        """
        return self._changes[mark[1] :] if mark and mark[0] is self._changes else None

    def _record(self, part: PartName, growth: int) -> None:
        self._count += growth
        if len(self._changes) > _CHANGES_KEPT + self._count:  # so rarely that starting over costs O(1) per change
            self._changes = []
        self._changes.append(part)

    def add(self, part: PartName) -> bool:
        """Put the part in, in place of the members it contains. False, and no change, if a member contains it.

        Raises LogicalError, and changes nothing, when a member overlaps it and neither contains the other.
        """
        if self.containing(part) is not None:
            return False
        self.refuse_intersecting(part)
        if part.partition_id not in self._partitions:
            insort(self._ids, part.partition_id)
        members = self._partitions.setdefault(part.partition_id, [])
        start, end = _overlapping(members, part)
        members[start:end] = [part]
        self._record(part, 1 - (end - start))
        return True

    def refuse_intersecting(self, part: PartName) -> None:
        """Raise LogicalError if a member overlaps the part and neither contains the other."""
        if (member := self.intersecting(part)) is not None:
            side = "previous" if member < part else "next"
            raise LogicalError(
                f"Part {part} intersects {side} part {member}. "
                "It is a bug or a result of manual intervention in the ZooKeeper data."
            )

    def intersecting(self, part: PartName) -> PartName | None:
        """Return a member that overlaps the part although neither contains the other."""
        members = self._partitions.get(part.partition_id, [])
        start, end = _overlapping(members, part)
        return next((each for each in members[start:end] if not (part.contains(each) or each.contains(part))), None)

    def containing(self, part: PartName) -> PartName | None:
        """The member that contains the part, which may be the part itself."""
        members = self._partitions.get(part.partition_id, [])
        position = bisect_right(members, part.min_block, key=_first_block) - 1
        if position >= 0 and members[position].contains(part):
            return members[position]
        return None

    def covered_by(self, part: PartName) -> list[PartName]:
        """The members that the part contains, itself among them if it is one; none if another member contains it."""
        members = self._partitions.get(part.partition_id, [])
        start, end = _overlapping(members, part)
        return [member for member in members[start:end] if part.contains(member)]

    def remove(self, part: PartName) -> bool:
        """Take out exactly this part. False if it is no member."""
        if part not in self:
            return False
        members = self._partitions[part.partition_id]
        del members[bisect_left(members, part.min_block, key=_first_block)]
        if not members:
            del self._partitions[part.partition_id], self._ids[bisect_left(self._ids, part.partition_id)]
        self._record(part, -1)
        return True

    def remove_with_covered(self, part: PartName) -> None:
        """Take out the part and the members it contains; nothing if another member contains it."""
        for member in self.covered_by(part):
            self.remove(member)


class PartFilter:
    """The members of a set that pass a test. Only parts that were added since the last call are tested."""

    def __init__(self) -> None:
        self._passed = PartSet()
        self._mark: Mark | None = None
        self._inputs: object = None

    def apply(self, parts: ReadablePartSet, test: Callable[[PartName], object], inputs: object) -> ReadablePartSet:
        """`inputs` is all that the test depends on, other than the part. If it changes, every part is tested."""
        changes = parts.changes_since(self._mark)
        if changes is None or inputs != self._inputs:
            self._passed = PartSet(filter(test, parts))
        else:
            for part in changes:
                self._passed.remove_with_covered(part)
            for part in changes:
                for member in filter(test, parts.covered_by(part)):
                    self._passed.add(member)
        self._mark, self._inputs = parts.mark(), inputs
        return self._passed


def _overlapping(members: list[PartName], part: PartName) -> tuple[int, int]:
    """The slice of a partition's members that share a block number with the part."""
    start = bisect_left(members, part.min_block, key=attrgetter("max_block"))
    end = bisect_right(members, part.max_block, key=_first_block)
    return start, end
