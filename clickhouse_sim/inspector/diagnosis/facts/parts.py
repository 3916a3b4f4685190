"""When one part is proven to have the rows of another.

A name alone proves nothing. Block numbers start again after SYSTEM RESTORE REPLICA, and are given out twice after
ZooKeeper is restored from a backup. So `all_0_2_1` on r1 has the rows of `all_1_1_0` on r2 only if

- both are registered in the same znodes, or
- r1 still lists an outdated source of `all_0_2_1` with the checksum of that part.

Under reassigned block numbers, separate inserts with equal rows that are each on another replica look like copies.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass

from clickhouse_sim.inspector.model.entries import outermost
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.protocol.plurals import counted


@dataclass(frozen=True, slots=True, eq=False)
class Part:
    """A part on one server, which wrote it at `time`. `sources` are the outdated parts inside it there.

    Parts with one `identity` have the same rows. Among those that are `numbered` by the table's znodes, a name that
    contains another has its rows.
    """

    name: PartName
    is_numbered: bool
    rows: int | None = None
    time: float = 0
    checksum: str = ""
    identity: Hashable = None
    sources: tuple[Part, ...] = ()


class Rows:
    """The rows of some parts of one table."""

    def __init__(self, parts: Iterable[Part]) -> None:
        # An empty part replaces a lost or dropped one under its name.
        full = [part for part in parts if part.rows != 0 or part.name.mutation]
        self._identities = {version.identity for part in full for version in (part, *part.sources)} - {None}
        self._numbered = {part.name: part for part in full if part.is_numbered}
        self._names = outermost(self._numbered)

    def has(self, part: Part) -> bool:
        """Whether every row of the part is proven to be here, unless a later mutation has deleted it."""
        if self._contains(part):
            return True
        pieces = {source.name: source for source in part.sources if self._contains(source)}
        if part.is_numbered:
            pieces |= {name: self._numbered[name] for name in self._names.covered_by(part.name)}
        largest = [pieces[name] for name in outermost(pieces)]
        if len(largest) == 1 and part.checksum and largest[0].checksum == part.checksum:
            return True
        return add_up_to(part, largest) and all(piece.name.data_version >= part.name.mutation for piece in largest)

    def _contains(self, part: Part) -> bool:
        return part.identity in self._identities or bool(part.is_numbered and self._names.containing(part.name))


def add_up_to(part: Part, pieces: Sequence[Part]) -> bool:
    """Whether the disjoint pieces inside a part are all that it was made from."""
    names = list(PartSet(piece.name for piece in pieces))
    if not names or (names[0].min_block, names[-1].max_block) != (part.name.min_block, part.name.max_block):
        return False
    has_all_blocks = sum(name.blocks_count for name in names) == part.name.blocks_count
    return has_all_blocks or sum(piece.rows or 0 for piece in pieces) == part.rows


def counted_rows(parts: Sequence[Part]) -> str:
    """Return "5 rows", or "the rows of 2 parts" if only the znodes were read."""
    if any(part.rows is None for part in parts):
        return f"the rows of {counted(len(parts), 'part')}"
    return counted(sum(part.rows or 0 for part in parts), "row")
