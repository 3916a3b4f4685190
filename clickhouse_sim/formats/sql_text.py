"""Read a file of SQL statements."""

from __future__ import annotations

from typing import BinaryIO

from clickhouse_sim.formats.lines import bounded_lines
from clickhouse_sim.formats.text import as_utf8


def read_sql(source: BinaryIO) -> str:
    """Return the text with Unix line endings. Raises UndecodableText, and CannotParseText for an oversized line."""
    text = b"".join(bounded_lines(as_utf8(source))).decode().replace("\r\n", "\n")
    if "\n" not in text.rstrip("\n"):  # lines end with CR alone, and the first comment would hide the rest
        return text.replace("\r", "\n")
    return text
