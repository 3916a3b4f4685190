"""What a query needs the engine to hold under each name."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property

import pyarrow as pa

from replica.definition.sql_engine.rows import arrow_stream
from replica.protocol.part_name import PartName
from replica.schema import Column, TableSchema, parse_type

_NO_ROWS = TableSchema((Column("dummy", parse_type("UInt8")),))


@dataclass(frozen=True, slots=True)
class Part:
    """Equal keys mean equal rows under one definition. `rows` includes those that a lightweight DELETE has masked."""

    name: PartName
    key: str
    rows: int
    is_masked: bool = False
    uuid: str = ""


@dataclass(frozen=True, slots=True)
class Parts:
    """The active parts of a table at one moment.

    `read` returns the rows of some of them, in order, or raises NoSuchDataPart if one is no longer active. The
    mirror keeps one set of parts for each `owner` of a name. `version` is that of the definition at that moment.
    """

    owner: str
    listed: Sequence[Part]
    read: Callable[[Sequence[Part]], list[pa.Table]]
    version: str = ""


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

    @cached_property
    def key(self) -> str:
        """Equal for objects that no query can distinguish."""
        parts = [(str(each.name), each.key) for each in self.parts.listed] if self.parts else []
        digest = hashlib.sha256(ascii((self.kind, self.definition, self.origin and self.origin.key, parts)).encode())
        digest.update(self.native if self.rows is None else arrow_stream(self.rows))
        return digest.hexdigest()

    @property
    def memory_bytes(self) -> int:
        if self.origin is not None:
            return self.origin.memory_bytes
        return len(self.native) if self.rows is None else int(self.rows.nbytes)


ABSENT = Mirrored()
DATABASE = Mirrored("DATABASE", "ENGINE = Atomic")
