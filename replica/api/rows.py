"""The requests that read and write rows. Like a command, each is one value from the client down to the table.

They are apart from `commands`, which is too slow to import for a client that only lists a system table.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pyarrow as pa

    from replica.api.commands import InsertOptions


@dataclass(frozen=True, slots=True)
class Scan:
    """Return the rows of a table or system table at one moment, with the named `columns` or all stored ones."""

    database: str
    table: str
    columns: list[str] | None = None
    paths: Sequence[str] = ()  # the znodes whose children system.zookeeper lists, or keys from `ListParts`
    sequential_consistency: bool = False  # the setting select_sequential_consistency
    enough_rows: int | None = None  # the rows after these may be left out

    @property
    def name(self) -> tuple[str, str]:
        return self.database, self.table


@dataclass(frozen=True, slots=True)
class InsertBlock:
    """Insert one block of an INSERT, and what materialized views make of it. Returns a `BlockOutcome`."""

    database: str
    table: str
    options: InsertOptions
    source_number: int  # the block's place in its INSERT, from 0, which is a part of its deduplication id
    block: pa.Table

    @property
    def name(self) -> tuple[str, str]:
        return self.database, self.table
