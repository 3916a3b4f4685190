"""Row-by-row output formats, following ClickHouse's JSONEachRow, CSVWithNames, TSVWithNames and Vertical.

Call `begin` once with the column names, `row` for each row, then `end`. Each returns the text to print.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

from clickhouse_sim.cli.output.values import clickhouse_text, escaped, is_number, json_text, shown
from clickhouse_sim.terminal.escaping import without_formula


class RecordFormat(Protocol):
    def begin(self, columns: Sequence[str]) -> str: ...

    def row(self, values: Sequence[Any]) -> str: ...

    def end(self) -> str: ...


class JsonLines:
    """One object a line."""

    def begin(self, columns: Sequence[str]) -> str:
        self._columns = columns
        return ""

    def row(self, values: Sequence[Any]) -> str:
        return f"{json_text(dict(zip(self._columns, values, strict=True)))}\n"

    def end(self) -> str:
        return ""


class JsonArray(JsonLines):
    """One document: an array of objects."""

    def begin(self, columns: Sequence[str]) -> str:
        super().begin(columns)
        self._before = "\n"
        return "["

    def row(self, values: Sequence[Any]) -> str:
        before, self._before = self._before, ",\n"
        return before + super().row(values).rstrip("\n")

    def end(self) -> str:
        return "\n]\n"


class Csv:
    """A line of names, then the rows; text is quoted, NULL is \\N."""

    def begin(self, columns: Sequence[str]) -> str:
        return self.row(columns)

    def row(self, values: Sequence[Any]) -> str:
        return f"{','.join(_csv_field(value) for value in values)}\n"

    def end(self) -> str:
        return ""


class SafeCsv(Csv):
    """CSV with an apostrophe before any text that a spreadsheet could evaluate as a formula."""

    def row(self, values: Sequence[Any]) -> str:
        return super().row([_without_formula(value) for value in values])


class Tsv:
    """A line of names, then the rows, with ClickHouse's backslashes; NULL is \\N."""

    def begin(self, columns: Sequence[str]) -> str:
        return self.row(columns)

    def row(self, values: Sequence[Any]) -> str:
        fields = ("\\N" if value is None else _tsv_field(value) for value in values)
        return "\t".join(fields) + "\n"

    def end(self) -> str:
        return ""


class Vertical:
    """One value per line, with control characters escaped."""

    def begin(self, columns: Sequence[str]) -> str:
        columns = [shown(column) for column in columns]
        width = max(len(column) for column in columns) + 1
        self._labels = [f"{column}:".ljust(width) for column in columns]
        self._rows = 0
        return ""

    def row(self, values: Sequence[Any]) -> str:
        self._rows += 1
        title = f"Row {self._rows}:"
        lines = [title, "─" * len(title)]
        for label, value in zip(self._labels, values, strict=True):
            lines.append(f"{label} {shown(value)}".rstrip())
        return ("\n" if self._rows > 1 else "") + "\n".join(lines) + "\n"

    def end(self) -> str:
        return ""


RECORD_FORMATS: dict[str, type[RecordFormat]] = {
    "vertical": Vertical,
    "json": JsonArray,
    "jsonl": JsonLines,
    "csv": Csv,
    "csv-safe": SafeCsv,
    "tsv": Tsv,
}


def _csv_field(value: Any) -> str:
    if value is None:
        return "\\N"
    text = clickhouse_text(value)
    if is_number(value) or isinstance(value, bool):
        return text
    return '"' + text.replace('"', '""') + '"'


def _without_formula(value: Any) -> Any:
    if value is None or is_number(value) or isinstance(value, bool):
        return value
    return without_formula(clickhouse_text(value))


def _tsv_field(value: Any) -> str:
    text = clickhouse_text(value)
    return text if isinstance(value, (list, tuple, dict)) else escaped(text)
