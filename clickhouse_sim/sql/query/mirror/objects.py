"""What a query needs the engine to hold under each name."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

import pyarrow as pa

from replica.definition.sql_engine.rows import arrow_stream
from replica.protocol.part_name import PartName
from replica.schema import Column, TableSchema, parse_type

LARGE_ROWS = 8192

Filters = tuple[tuple[str, ...], ...]

_NO_ROWS = TableSchema((Column("dummy", parse_type("UInt8")),))


class Part(NamedTuple):
    """Equal keys mean equal names, and equal rows under one definition. `rows` includes the masked ones."""

    name: PartName
    key: str
    rows: int
    is_masked: bool = False
    uuid: str = ""

    @property
    def is_narrowed(self) -> bool:
        """Whether it is loaded with only the columns in demand. A small part costs the same with all."""
        return self.rows > LARGE_ROWS or self.is_masked


@dataclass(frozen=True, slots=True)
class Parts:
    """The active parts of a table at one moment.

    `read` returns some columns of some of them, in order, or raises NoSuchDataPart if one is no longer active. The
    mirror keeps one set of parts for each `owner` of a name. `version` is that of the definition at that moment.
    `prune` returns ids of partitions in which no row meets all conditions of any filter.
    """

    owner: str
    listed: Sequence[Part]
    read: Callable[[Sequence[Part], Sequence[str]], list[pa.Table]]
    version: str = ""
    prune: Callable[[Filters], Collection[str]] = lambda _: ()


@dataclass(frozen=True, slots=True)
class Demand:
    """What a query needs of a table's parts.

    It reads only `columns` of the narrowed ones, and needs masked rows only if `_row_exists` is
    among those. With `filters`, it reads only rows that meet all conditions of one.
    With `needs_names`, it needs all parts, under their real names.
    """

    columns: frozenset[str] = frozenset()
    filters: Callable[[], Filters] | None = None
    needs_names: bool = False


@dataclass(frozen=True)
class Mirrored:
    """`CREATE kind name definition`, and its content. Without a kind, the name must not exist.

    The content is `parts` or `rows` with `schema`, or else `native` blocks or the table named by `filled_from`. An
    object that copies the rows of another has that one as its `origin`.
    """

    kind: str = ""
    definition: str = ""
    schema: TableSchema = _NO_ROWS
    parts: Parts | None = None
    rows: pa.Table | None = None
    native: bytes = b""
    filled_from: str = ""
    origin: Mirrored | None = None
    demand: Demand = Demand()

    @property
    def listed(self) -> Sequence[Part]:
        return self.parts.listed if self.parts else ()

    def columns_of(self, part: Part, demand: Demand) -> tuple[str, ...]:
        """Return the columns with which a part is loaded."""
        names = self.schema.names
        return tuple(name for name in names if name in demand.columns) if part.is_narrowed else names

    @cached_property
    def key(self) -> str:
        """Equal for objects that no query can distinguish."""
        # Each owner has its own folders, so a query of another must not change the table under a running one.
        parts = [self.parts.owner, *(each.key for each in self.listed)] if self.parts and self.listed else []
        digest = hashlib.sha256(ascii((self.kind, self.definition, self.origin and self.origin.key)).encode())
        digest.update("\n".join(parts).encode())
        digest.update(self.native if self.rows is None else arrow_stream(self.rows))
        return digest.hexdigest()

    @property
    def memory_bytes(self) -> int:
        if self.origin is not None:
            return self.origin.memory_bytes
        return len(self.native) if self.rows is None else int(self.rows.nbytes)


ABSENT = Mirrored()
DATABASE = Mirrored("DATABASE", "ENGINE = Atomic")
