"""Where the records and fields of CSV and TSV begin and end."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import cached_property

from clickhouse_sim.formats.batch import split_by
from replica.protocol.quoting import escape, literal_bytes

MAX_RECORD_BYTES = 4 << 20

_QUOTED = rb'"[^"]*+(?>""[^"]*+)*+"'


@dataclass(frozen=True)
class Dialect:
    """CSV with some delimiter or, unless `is_csv`, ClickHouse's TSV, which has backslash escapes and no quotes."""

    delimiter: bytes
    is_csv: bool = True

    @cached_property
    def _blanks(self) -> bytes:
        return b" \t".replace(self.delimiter, b"")

    @cached_property
    def _special(self) -> bytes:
        return b'"' if self.is_csv else b"\\"

    @cached_property
    def _field(self) -> bytes:
        if not self.is_csv:
            return rb"(?>[^\t\r\n\\]++|\\.)*+"
        return rb'[%b]*+(?:%b[%b]*+|(?!")[^%b\r\n]*+)' % (self._blanks, _QUOTED, self._blanks, self.delimiter)

    @cached_property
    def _fields(self) -> re.Pattern[bytes]:
        return re.compile(rb"(%b)[%b]" % (self._field, self.delimiter), re.DOTALL)

    def records(self, data: bytes, at_end: bool) -> tuple[list[bytes], bytes]:
        """Return the complete, well-quoted records without their line endings, and the remaining bytes."""
        if at_end and data and not data.endswith(b"\n"):
            data += b"\n"
        if self._special in data:
            return split_by(rb"(%b(?>[%b]%b)*+)(?:\r?\n|\r(?=.))" % (self._field, self.delimiter, self._field), data)
        end = max(data.rfind(b"\n"), data.rfind(b"\r", 0, -1)) + 1
        return data[:end].splitlines(), data[end:]

    def fields(self, record: bytes) -> list[bytes]:
        """Return the fields as they are written."""
        if self._special in record:
            return self._fields.findall(record + self.delimiter)
        return record.split(self.delimiter)

    def text(self, field: bytes) -> bytes:
        """Return a field without its quotes or escapes."""
        if not self.is_csv:
            return literal_bytes(f"'{field.decode('utf-8', 'surrogateescape')}'") if b"\\" in field else field
        field = field.strip(self._blanks)
        return field[1:-1].replace(b'""', b'"') if field.startswith(b'"') else field

    def names(self, record: bytes) -> list[str]:
        """Return the fields as text."""
        return [self.text(field).decode("utf-8", "replace") for field in self.fields(record)]

    def header(self, names: list[str]) -> bytes:
        quoted = ('"' + name.replace('"', '""') + '"' if self.is_csv else escape(name) for name in names)
        return self.delimiter.join(name.encode() for name in quoted)

    def problem(self, rest: bytes) -> str:
        """Explain why bytes form no record."""
        parts = (self._field, self.delimiter, self._blanks, _QUOTED, self._blanks, self.delimiter)
        if self.is_csv and (wrong := re.match(rb"(?>%b[%b])*+[%b]*+(%b)[%b]*+([^%b\r\n]++)" % parts, rest)):
            quoted, after = (text[-40:].decode("utf-8", "replace") for text in wrong.groups())
            return f"the closing quote of {quoted} is followed by {after!r} instead of a delimiter or the line's end"
        if len(rest) > MAX_RECORD_BYTES:
            return f'longer than {MAX_RECORD_BYTES:,} bytes; is a quote (") never closed?'
        return 'a quote (") is opened and never closed' if self.is_csv else "the file ends in a backslash"


TSV = Dialect(b"\t", is_csv=False)
CSV_DIALECTS = tuple(Dialect(delimiter) for delimiter in (b",", b";", b"\t", b"|"))
