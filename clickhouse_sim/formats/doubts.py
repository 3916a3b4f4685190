"""Refuse rows of CSV or TSV that their writer and ClickHouse may read differently."""

from __future__ import annotations

import re
from collections.abc import Sequence

from clickhouse_sim.formats.dialects import Dialect
from clickhouse_sim.formats.reading import AmbiguousText, Reading
from clickhouse_sim.formats.separators import DECIMAL_MARK_OPTIONS, Points, has_comma_signs
from replica.protocol.quoting import abbreviated
from replica.schema import Kind, TableSchema

BACKSLASH_OPTIONS = (
    r"Use --no-escapes to keep backslashes, or --escapes if \n is a line break, as ClickHouse writes it."
)
QUOTE_OPTIONS = "Use --input-format csv if quotes enclose fields, or --no-escapes if they are part of the value."

_THREE_DECIMALS = re.compile(rb"\.\d{3}\b")
_QUOTED = re.compile(rb'".*"|"[^"]+', re.DOTALL)  # or up to a line break or tab inside the quotes


class Doubts:
    """Checks the batches of one file in order. `columns` has the column of each field, or None."""

    def __init__(
        self, dialect: Dialect, columns: Sequence[str | None], schema: TableSchema, reading: Reading
    ) -> None:
        self._dialect, self._columns = dialect, columns
        self._checks_escapes = not dialect.is_csv and reading.escapes is None
        self._points = {
            at: Points()
            for at, name in enumerate(columns)
            if name and not reading.decimal_mark and schema.column(name).type.kind in (Kind.FLOAT, Kind.DECIMAL)
        }

    def check(self, rows: Sequence[bytes], first_row: int) -> None:
        """Raises AmbiguousText."""
        if self._checks_escapes:
            self._check_tsv(rows, first_row)
        if self._points:
            self._check_points(rows)

    def _check_tsv(self, rows: Sequence[bytes], first_row: int) -> None:
        data = b"\t".join([b"", *rows, b""])
        if b'\t"' not in data and not re.search(rb"\\(?:(?<!\t\\)|(?!N\t))", data):  # other than in a NULL
            return
        for number, row in enumerate(rows, first_row):
            for field in self._dialect.fields(row):
                if _QUOTED.fullmatch(field):
                    raise AmbiguousText(f"Row {number}: {_shown(field)} is in quotes. {QUOTE_OPTIONS}")
                if b"\\" in field and field != b"\\N":
                    raise AmbiguousText(f"Row {number}: {_shown(field)} has a backslash. {BACKSLASH_OPTIONS}")

    def _check_points(self, rows: Sequence[bytes]) -> None:
        if not _THREE_DECIMALS.search(b"\n".join(rows)):
            rows = rows[:100]  # none is in doubt, and the first usually show that a column has decimal points
        for row in rows:
            fields = self._dialect.fields(row)
            for at, points in list(self._points.items()):
                points.add(self._dialect.text(b"".join(fields[at : at + 1])).decode("latin-1"))
                if points.is_decimal:
                    del self._points[at]
            if not self._points:
                return
        has_signs = has_comma_signs(rows, self._dialect)
        for at, points in self._points.items():
            if value := points.doubtful_value(has_comma_signs=has_signs):
                raise AmbiguousText(
                    f"The point of {value!r} in column {self._columns[at]!r} may separate thousands. "
                    f"{DECIMAL_MARK_OPTIONS}"
                )


def _shown(field: bytes) -> str:
    """Quote the first line of a field without doubling its backslashes."""
    return "'" + abbreviated(field.splitlines()[0].decode("utf-8", "replace")) + "'"
