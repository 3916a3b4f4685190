"""The rows that another client inserts under the fault `live-insert`."""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import dataclass, field, replace
from itertools import compress

from replica.protocol.quoting import backquote


@dataclass(frozen=True, slots=True)
class LiveRows:
    """Rows for one table, with values in TabSeparated format. `settings` go with their insert."""

    table: str
    types: Mapping[str, str]  # by column
    rows: tuple[tuple[str, ...], ...]
    settings: Mapping[str, str] = field(default_factory=dict)

    @property
    def statement(self) -> str:
        """Its comment distinguishes it from the program's. With names in the data, it survives a new column."""
        return f"INSERT INTO {quoted_name(self.table)} /* live-insert */ FORMAT TSVWithNames"

    def without(self, columns: Set[str]) -> LiveRows:
        """Leave these columns to their defaults."""
        kept = [name not in columns for name in self.types]
        types = dict(compress(self.types.items(), kept))
        return replace(self, types=types, rows=tuple(tuple(compress(row, kept)) for row in self.rows))

    def only(self, number: int) -> LiveRows:
        """Keep the row with this number, from 1, or all for 0."""
        return replace(self, rows=self.rows[number - 1 : number]) if number else self


def quoted_name(table: str) -> str:
    return ".".join(map(backquote, table.split(".", 1)))
