"""Match the column names of a file to those of a table."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from clickhouse_sim.formats.batch import Warn
from replica.api.errors import CannotParseText, NoSuchColumnInTable
from replica.protocol.quoting import abbreviated, did_you_mean
from replica.schema import TableSchema

_NAMES_SHOWN = 20


def positional_name(position: int) -> str:
    """Return ClickHouse's name for an unnamed field: c1 for position 0."""
    return f"c{position + 1}"


def named_columns(names: Sequence[str]) -> str:
    """Return "column 'a'" or "columns 'a', 'b'", for a message."""
    return f"{'column' if len(names) == 1 else 'columns'} {quoted_list(names)}"


def quoted_list(names: Sequence[str]) -> str:
    shown = ", ".join(repr(abbreviated(name)) for name in names[:_NAMES_SHOWN])
    return f"{shown} and {len(names) - _NAMES_SHOWN} more" if len(names) > _NAMES_SHOWN else shown


@dataclass(frozen=True)
class Target:
    """The columns to read, and the callbacks that report where a file differs from them."""

    schema: TableSchema
    warn: Warn
    report_missing: Callable[[Sequence[str]], None]
    skip_unknown: bool = False
    skip_option: str = "--skip-unknown"  # how the user sets that
    holds_every_value: bool = False  # the types were inferred from this text, so its ranges need no second check

    def column_for(self, name: str) -> str | None:
        """Return the column of that name, or else the only one that differs in case or surrounding spaces."""
        if name in self.schema:
            return name
        similar = [each for each in self.schema.names if each.casefold() == name.strip().casefold()]
        return similar[0] if len(similar) == 1 else None

    def match(self, names: Sequence[str]) -> list[str | None]:
        """Return the column for each name of a header, or None to skip it, and report the differences.

        Raises NoSuchColumnInTable if nothing matches or as `skip`, and CannotParseText if a column matches twice.
        """
        columns = [self.column_for(name) for name in names]
        for position, name in enumerate(names):
            fallback = positional_name(position)
            if not name.strip() and fallback in self.schema and fallback not in columns:
                columns[position] = fallback
        if not any(columns):
            raise self.no_match(names)
        for column in filter(None, columns):
            if columns.count(column) > 1:
                raise CannotParseText(f"the header names column {column!r} twice")
        missing = [name for name in self.schema.names if name not in columns]
        self.skip([name for name, column in zip(names, columns, strict=True) if column is None], missing)
        if missing:
            self.report_missing(missing)
        return columns

    def no_match(self, names: Sequence[str], advice: str = "") -> NoSuchColumnInTable:
        return NoSuchColumnInTable(
            f"The table has none of the columns {self._listed(names)} It has {', '.join(self.schema.names)}.{advice}"
        )

    def skip(self, names: Sequence[str], missing: Sequence[str]) -> None:
        """Report the names that are no columns. Raises as `refuse_misspelled`."""
        self.refuse_misspelled([name for name in names if name.strip()], missing)
        if names:
            self.warn(f"Skipped columns that the table does not accept: {self._listed(names)}")

    def skip_element(self, key: str) -> None:
        """Report a key that its Tuple lacks. Raises NoSuchColumnInTable, since it may stand for an element."""
        if not self.skip_unknown:
            raise NoSuchColumnInTable(
                f"An object has the key {key!r}, which its Tuple lacks. Correct it, or use {self.skip_option}."
            )
        self.warn(f"Skipped keys that their Tuple does not have, such as {key!r}.")

    def refuse_misspelled(self, names: Sequence[str], missing: Sequence[str]) -> None:
        """Raise NoSuchColumnInTable if one of these unknown names may stand for a missing column."""
        if names and missing and not self.skip_unknown:
            raise NoSuchColumnInTable(
                f"The data has {named_columns(names)}, which the table lacks, and lacks the table's "
                f"{quoted_list(missing)}. Correct the names, or use {self.skip_option} to skip the former and store "
                "defaults in the latter."
            )

    def _listed(self, names: Sequence[str]) -> str:
        shown = [abbreviated(name) for name in names[:_NAMES_SHOWN]]
        hint = next(filter(None, (did_you_mean(name, self.schema.names) for name in shown)), "")
        return f"{quoted_list(names)}.{hint}"
