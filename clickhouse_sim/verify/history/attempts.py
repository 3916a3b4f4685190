"""An insert as a replica received it, and what became of it."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import filterfalse

import pyarrow as pa

from clickhouse_sim.access.redaction import without_passwords
from replica.api.commands import BlockOutcome, InsertOptions, InsertStatus, PartOutcome, ViewOutcome
from replica.api.fault_points import Point

AFTER_A_PART = (Point.AFTER_COMMIT, Point.BETWEEN_PARTITIONS, Point.BETWEEN_TABLE_AND_VIEW)
"""The points at which an insert has finished with one of its parts, but perhaps not with all."""

_HEAD_ROWS = 3
_OPAQUE = "(source of the rows)"
_EMPTY = re.compile(r"(?:1970-01-01)?[0 .:-]*|False|None|\[\]")


def opaque_block(source: str) -> pa.Table:
    """Stand in for rows that a proxy has not decoded. `source` is their query, or a hash of their data."""
    return pa.table({_OPAQUE: [without_passwords(source).encode(errors="replace").decode()]})


@dataclass(frozen=True, slots=True)
class Route:
    """A Distributed table that an insert entered with the `listed` columns.

    `is_random` says whether an equal retry with some listed columns may reach other shards. `key_columns` are those
    that the sharding key depends on.
    """

    table: str
    key: str
    listed: tuple[str, ...]
    is_random: Callable[[tuple[str, ...]], bool] = field(compare=False)
    key_columns: tuple[str, ...] = ()


@dataclass(eq=False)
class Attempt:
    """One block, numbered from 1 in order of arrival; a retry has a number of its own.

    `outcome` is what the server did, if it finished; the program may not have learned it. `error` is what the program
    got instead of success, and `flush_error` is why a queued block failed later. `points` counts each fault point
    that it passed, with the ZooKeeper path of a replicated commit.

    A block that a Distributed table sends to another server is not the program's. Its `origins` are the program's
    inserts that have the rows, and if it came from a send queue, it is among their `delivered`.
    """

    number: int
    replica: str
    table: str
    options: InsertOptions
    block: pa.Table
    statement: int = 0  # its number, or 0 if the block is not the program's
    last_point: Point | None = None
    points: Counter[tuple[Point, str]] = field(default_factory=Counter)
    outcome: BlockOutcome | None = None
    error: str = ""
    flush_error: str = ""
    is_unconfirmed: bool = False  # acknowledged before it was written
    routes: Sequence[Route] = ()
    origins: Sequence[Attempt] = ()
    delivered: list[Attempt] = field(default_factory=list)
    passed_on: list[tuple[str, pa.Table]] = field(default_factory=list)  # what other tables of the model got of it
    flushed_with: tuple[int, ...] = ()  # the numbers of all inserts in its asynchronous batch
    is_flushed_as_one: bool = False  # an earlier ClickHouse release has one id for that whole batch
    is_queued: bool = False  # some rows entered a send queue
    random_key: str = ""  # a Distributed table that chose among several shards by chance
    changed_key: str = ""  # one whose sharding key has other values than in the insert that this one repeats
    is_buffered: bool = False  # it passes through a Buffer table

    @property
    def is_opaque(self) -> bool:
        return bool(self.block.column_names == [_OPAQUE])

    def set_block(self, block: pa.Table) -> None:
        self.block = block
        for cached in ("values", "heads", "rows", "distinct"):
            self.__dict__.pop(cached, None)

    @property
    def token(self) -> str:
        return self.options.insert_deduplication_token

    @property
    def has_quorum(self) -> bool:
        return self.options.insert_quorum not in ("0", "1")

    @property
    def paths(self) -> set[str]:
        """The ZooKeeper paths of the replicated tables that it reached."""
        return {path for _, path in self.points if path}

    @cached_property
    def values(self) -> dict[str, list[str]]:
        """The values of each column in a comparable form."""
        return {name: list(map(repr, _values(self.block[name]))) for name in self.block.column_names}

    @cached_property
    def heads(self) -> dict[str, str]:
        """The first values of each column."""
        return {name: repr(_values(self.block[name].slice(0, _HEAD_ROWS))) for name in self.block.column_names}

    @cached_property
    def rows(self) -> Counter[tuple[str, ...]]:
        return Counter(zip(*(values for _, values in sorted(self.values.items())), strict=True))

    def times_at(self, *points: Point) -> int:
        return sum(count for (point, _), count in self.points.items() if point in points)

    def has_rows_of(self, other: Attempt) -> bool:
        return self.block.equals(other.block) or self.rows == other.rows

    def is_piece_of(self, other: Attempt) -> bool:
        """Return True if it has only some of the other's rows. One column of several, such as a time, may differ."""
        if not 0 < self.block.num_rows < other.block.num_rows or self.values.keys() != other.values.keys():
            return False
        shared = [name for name, values in self.values.items() if set(values) <= set(other.values[name])]
        if len(shared) < max(len(self.values) - 1, min(len(self.values), 2)):
            return False
        own, others = (Counter(zip(*(each.values[name] for name in shared), strict=True)) for each in (self, other))
        return own <= others

    @cached_property
    def distinct(self) -> dict[str, set[str]]:
        """The distinct values of each column as text, except for empty ones such as 0, NULL and 1970-01-01."""
        return {name: set(filterfalse(_EMPTY.fullmatch, set(texts))) for name, texts in _texts(self.block).items()}

    def fills(self, column: str) -> bool:
        """Return True if no row has an empty value in that column."""
        return column in self.distinct and self.distinct[column] >= set(_texts(self.block.select([column]))[column])

    def sample(self, count: int) -> tuple[str, ...]:
        return tuple(map("\t".join, zip(*_texts(self.block.slice(0, count)).values(), strict=True)))

    def parts(self) -> list[tuple[str, PartOutcome]]:
        """Return the parts in the table and in the targets of its views, each with its table's name."""
        found: list[tuple[str, PartOutcome]] = []
        if self.outcome is not None:
            found += [(self.table, part) for part in self.outcome.parts]
            found += [(view.table, part) for view in self.outcome.views for part in view.parts]
        if not self.delivered:
            return found
        found = [(name, part) for name, part in found if not (part.shard and part.status is InsertStatus.QUEUED)]
        return found + [part for block in self.delivered for part in block.parts()]

    def view_outcomes(self) -> list[ViewOutcome]:
        """Return what its views did, also on the servers that a send queue has delivered it to."""
        own = self.outcome.views if self.outcome else ()
        return [*own, *(view for block in self.delivered for view in block.view_outcomes())]

    def stored(self) -> list[tuple[str, PartOutcome]]:
        return [(name, part) for name, part in self.parts() if part.status is InsertStatus.STORED]

    def deduplicated(self) -> list[tuple[str, PartOutcome]]:
        """Return the parts that lost rows to deduplication."""
        return [
            (name, part) for name, part in self.parts() if part.removed_rows or part.status is InsertStatus.DUPLICATE
        ]


def total_rows(parts: Iterable[PartOutcome]) -> int:
    """Count a part once, although every insert of its flush may list it."""
    return sum({id(part): part.rows for part in parts}.values())


def _texts(block: pa.Table) -> dict[str, list[str]]:
    return {name: list(map(_text, _values(_in_utc(block[name])))) for name in block.column_names}


def _in_utc(column: pa.ChunkedArray) -> pa.ChunkedArray:
    return column.cast(pa.timestamp(column.type.unit)) if pa.types.is_timestamp(column.type) else column


def _text(value: object) -> str:
    if isinstance(value, dict | list | tuple):
        return f"[{', '.join(map(_text, value.values() if isinstance(value, dict) else value))}]"
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else str(value)


def _values(column: pa.ChunkedArray) -> list[object]:
    try:
        return list(column.to_pylist())
    except (ValueError, OverflowError):  # nanoseconds and years that Python's datetime lacks
        return [
            column.slice(row, 1).to_string(window=2**30, container_window=2**30, skip_new_lines=True)
            for row in range(len(column))
        ]
