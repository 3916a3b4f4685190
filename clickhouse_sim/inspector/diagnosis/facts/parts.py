"""When one part has the rows of another, and when two parts share no row. All remedies use these two relations.

A name alone proves neither. Block numbers start again after SYSTEM RESTORE REPLICA, and are given out twice after
ZooKeeper is restored from a backup. So `all_0_2_1` on r1 has the rows of `all_1_1_0` on r2 only if

- both are registered in the same znodes, or
- r1 still lists an outdated source of `all_0_2_1` with the checksum of that part.

Whatever cannot be proven is false in both relations: such parts may lack each other's rows, and may share some.

Two states look like others, and are misjudged. Under reassigned block numbers, separate inserts with equal rows that
are each on another replica look like copies. And a replica that missed a whole restore looks like a lagging one, if
its peer has lost its znodes again, has merged and cleaned up the renamed parts, and still shares a part with it.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass

from clickhouse_sim.inspector.model.entries import outermost
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet


@dataclass(frozen=True, slots=True, eq=False)
class Part:
    """A part on one server. ClickHouse shows nothing but the name of a directory in detached/.

    Parts with one `identity` have the same rows. With one `numbering`, a name that contains another has its rows.
    With one `order`, disjoint names have different rows. None is equal to nothing. `sources` are the outdated parts
    inside it on its server.
    """

    directory: str
    name: PartName | None
    server: str
    rows: int | None = None
    checksum: str = ""
    identity: Hashable = None
    numbering: Hashable = None
    order: Hashable = None
    sources: tuple[Part, ...] = ()

    @property
    def partition(self) -> str | None:
        return self.name.partition_id if self.name else None


class Rows:
    """The rows of some parts."""

    def __init__(self, parts: Iterable[Part] = ()) -> None:
        self._by_identity: dict[Hashable, Part] = {}
        self._names: dict[Hashable, PartSet] = defaultdict(PartSet)
        self._by_name: dict[tuple[Hashable, PartName], Part] = {}
        for part in parts:
            self.add(part)

    def add(self, part: Part) -> None:
        self._by_identity[part] = part
        if part.name is None or (part.rows == 0 and not part.name.mutation):
            return  # an empty part replaces a lost one under its name
        for version in (part, *part.sources):
            if version.identity is not None:
                self._by_identity.setdefault(version.identity, part)
        if part.numbering is not None and not self._names[part.numbering].intersecting(part.name):
            self._names[part.numbering].add(part.name)
            self._by_name[part.numbering, part.name] = part

    def has(self, part: Part) -> bool:
        """Whether every row of the part is proven to be here, unless a later mutation has deleted it."""
        return bool(self.holders(part))

    def holders(self, part: Part) -> set[Part]:
        """Return the parts that prove `has`: one that contains the part, or those that contain its sources."""
        if holder := self._containing(part):
            return {holder}
        if part.name is None:
            return set()
        pieces = {source.name: source for source in part.sources if source.name and self._containing(source)}
        for name in self._names[part.numbering].covered_by(part.name):
            pieces[name] = self._by_name[part.numbering, name]
        largest = [pieces[name] for name in outermost(pieces)]
        return set(filter(None, map(self._containing, largest))) if _add_up_to(part, largest) else set()

    def _containing(self, part: Part) -> Part | None:
        if found := self._by_identity.get(part) or self._by_identity.get(part.identity):
            return found
        name = self._names[part.numbering].containing(part.name) if part.name else None
        return self._by_name[part.numbering, name] if name else None


def _add_up_to(part: Part, pieces: list[Part]) -> bool:
    """Whether the disjoint pieces inside a part are all that it was made from, with its mutations applied."""
    if len(pieces) == 1 and part.checksum and pieces[0].checksum == part.checksum:
        return True
    names = [piece.name for piece in pieces if piece.name]
    if not (part.name and names) or any(name.data_version < part.name.mutation for name in names):
        return False
    if (names[0].min_block, names[-1].max_block) != (part.name.min_block, part.name.max_block):
        return False
    has_all_blocks = sum(name.blocks_count for name in names) == part.name.blocks_count
    return has_all_blocks or sum(piece.rows or 0 for piece in pieces) == part.rows


def overlapping(parts: Iterable[Part], siblings: Rows, table: Sequence[Part]) -> Iterator[Part]:
    """Yield those of a table's `parts` that may share a row with another part of it.

    `siblings` were active together with `parts`, so what only another sibling contains shares no row with a part.
    """
    copies, suspects = Counter(table), defaultdict[Hashable, list[Part]](list)
    for other in table:
        if other not in (holders := siblings.holders(other)):
            for key in (*(holders or [other.partition]), ("checksum", other.checksum or other)):
                suspects[key].append(other)
    for part in parts:
        keys = (part, part.partition, None, ("checksum", part.checksum)) if part.name else suspects
        others = (other for key in keys for other in suspects.get(key, ()) if other is not part)
        if copies[part] > 1 or any(_may_share_rows(part, other) for other in others):
            yield part


def _may_share_rows(part: Part, other: Part) -> bool:
    if not (part.name and other.name):
        return True
    if part.name.partition_id != other.name.partition_id or 0 in (part.rows, other.rows):
        return False
    is_ordered = part.order is not None and part.order == other.order and part.checksum != other.checksum
    return not (is_ordered and part.name.is_disjoint(other.name))


def newest(parts: Iterable[Part]) -> list[Part]:
    """Return as few of the parts as have the rows of all, preferring those that are mutated or merged further."""

    def progress(part: Part) -> tuple[int, int, int]:
        return (part.name.mutation, part.name.blocks_count, part.name.level) if part.name else (0, 0, 0)

    rows, kept = Rows(), []
    for part in sorted(parts, key=progress, reverse=True):
        if not rows.has(part):
            rows.add(part)
            kept.append(part)
    return kept
