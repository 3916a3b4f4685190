"""Read a file of SQL statements."""

from __future__ import annotations

from typing import BinaryIO

from clickhouse_sim.formats.lines import bounded_lines
from clickhouse_sim.formats.streams import as_utf8


def read_sql(source: BinaryIO) -> str:
    """Accept UTF-8 and UTF-16. Raises CannotParseText and UnicodeDecodeError."""
    return b"".join(bounded_lines(as_utf8(source))).decode().replace("\r\n", "\n")
