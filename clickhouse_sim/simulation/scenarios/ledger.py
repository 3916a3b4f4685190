"""The rows that clients sent to one table, compared with those in its parts.

A block that is sent again is a retry, so its rows are expected once. A row is duplicated if a query that reads one
replica of each shard can get more copies of it than all distinct blocks have together. It is lost if the disks,
whether their servers run or not, have fewer copies of it than were acknowledged.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import chain
from typing import NamedTuple

import pyarrow as pa

from clickhouse_sim.simulation.model.row_text import value_text
from replica.protocol.part_name import PartName

Row = tuple[str, ...]
Columns = tuple[str, ...]


class Block:
    """Rows with their values as text, so that NaN equals itself."""

    def __init__(self, rows: pa.Table) -> None:
        self._rows = rows
        self.size: int = rows.num_rows
        self.columns: Columns = tuple(rows.column_names)
        self._values = {name: list(map(value_text, rows.column(name).to_pylist())) for name in self.columns}
        self._projections: dict[Columns, list[Row]] = {}

    def rows(self, columns: Columns) -> list[Row]:
        """Return the rows in these columns; none if the block lacks one of them."""
        if columns not in self._projections:
            size = self.size if set(columns) <= set(self.columns) else 0
            self._projections[columns] = [tuple(self._values[name][row] for name in columns) for row in range(size)]
        return self._projections[columns]

    def equal_part(self, other: Block) -> Block:
        """Return the columns whose values the other block has too."""
        return Block(
            self._rows.select([name for name in self.columns if self._values[name] == other._values.get(name)])
        )


class Answer(Enum):
    """What a server has acknowledged of a block."""

    STORED = auto()  # it has added all rows
    PRESENT = auto()  # it has deduplicated some, so it claims to have those already
    QUEUED = auto()


class Holder(NamedTuple):
    """A table on one server. `visible` are the parts that its queries read, or read last.

    `log` is equal for holders whose part names mean the same rows, and `shard` for those of which a query reads one.
    """

    server: str
    log: str
    shard: str
    parts: dict[PartName, Block]
    visible: Sequence[PartName]


@dataclass(slots=True)
class Ledger:
    """`sent` and `acknowledged` have each distinct block once, by a key that its exact retries share.

    `changed_retries` has the columns that stayed the same, for each retry with new values such as `now()`.
    """

    sent: dict[Hashable, Block] = field(default_factory=dict)
    acknowledged: dict[tuple[Hashable, Answer], Block] = field(default_factory=dict)
    changed_retries: dict[Hashable, Block] = field(default_factory=dict)

    def missing(self, holders: Sequence[Holder], answers: Iterable[Answer]) -> Counter[Row]:
        """Return the rows with these answers that no disk has.

        The server fills in the columns that an INSERT omits, so rows are compared in each list of columns.
        """
        blocks = [(block, answer) for (_, answer), block in self.acknowledged.items() if answer in answers]
        lists = dict.fromkeys([*(block.columns for block, _ in blocks), _shared(block for block, _ in blocks)])
        missing = Counter[Row]()
        for columns in sorted(lists, key=len, reverse=True):
            needed = _counted((block for block, answer in blocks if answer is Answer.STORED), columns)
            for block, answer in blocks:
                if answer is not Answer.STORED:
                    needed |= Counter(set(block.rows(columns)))
            missing = max(missing, needed - _on_disks(holders, columns), key=Counter.total)
        return missing

    def explains(self, holders: Sequence[Holder]) -> bool:
        """Return whether a client has sent every row of these parts."""
        columns = _shared(self.sent.values())
        stored = (block for holder in holders for block in holder.parts.values())
        return _counted(stored, columns).keys() <= _counted(self.sent.values(), columns).keys()

    def duplicated(self, holders: Sequence[Holder]) -> dict[str, Counter[Row]]:
        """Return the surplus rows of each server that has any, in the columns that all blocks have."""
        columns = _shared([*self.sent.values(), *self.changed_retries.values()])
        expected = _counted((block for key, block in self.sent.items() if key not in self.changed_retries), columns)
        copies = [
            _counted((holder.parts[part] for part in holder.visible if part in holder.parts), columns)
            for holder in holders
        ]
        in_shard: defaultdict[str, Counter[Row]] = defaultdict(Counter)
        for holder, counts in zip(holders, copies, strict=True):
            in_shard[holder.shard] |= counts
        total = sum(in_shard.values(), Counter[Row]())
        surplus = {}
        for holder, counts in zip(holders, copies, strict=True):
            elsewhere = total - in_shard[holder.shard]
            if rows := counts & (counts + elsewhere - expected):
                surplus[holder.server] = rows
        return surplus


def _on_disks(holders: Sequence[Holder], columns: Columns) -> Counter[Row]:
    """Count each stored row once, whether it is in several replicas, or in a merged part and in its sources."""
    parts = [(holder.log, name, block) for holder in holders for name, block in holder.parts.items()]
    parts.sort(key=lambda part: (part[0], *_sources_first(part[1])))
    uncovered: list[tuple[str, PartName, Counter[Row]]] = []
    for log, name, block in parts:
        in_sources = Counter[Row]()
        while uncovered and uncovered[-1][0] == log and name.contains(uncovered[-1][1]):
            in_sources.update(uncovered.pop()[2])
        uncovered.append((log, name, in_sources | Counter(block.rows(columns))))
    return Counter(chain.from_iterable(rows.elements() for _, _, rows in uncovered))


def _sources_first(part: PartName) -> tuple[str, int, int, int]:
    return part.partition_id, part.max_block, -part.min_block, part.level


def _shared(blocks: Iterable[Block]) -> Columns:
    lists = list(dict.fromkeys(block.columns for block in blocks))
    if not lists:
        return ()
    return tuple(name for name in lists[0] if all(name in columns for columns in lists))


def _counted(blocks: Iterable[Block], columns: Columns) -> Counter[Row]:
    return Counter(chain.from_iterable(block.rows(columns) for block in blocks))
