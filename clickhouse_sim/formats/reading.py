"""The options for reading a file, and the error that asks for one."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from clickhouse_sim.formats.blocks import MAX_INSERT_BLOCK_SIZE
from replica.api.errors import CannotParseText


class AmbiguousText(CannotParseText):
    """A file can be read in two ways that store different rows. The message names the option for each."""


@dataclass(frozen=True, slots=True)
class Reading:
    """How to read a file. Where an option is None, the file's name or content must leave no doubt."""

    block_rows: int = MAX_INSERT_BLOCK_SIZE
    format: str | None = None
    header: bool | None = True  # None, as in FORMAT CSV: the first line is one if it names all columns
    null_texts: Sequence[str] = ()
    encoding: str | None = None
    header_line: int | None = None
    delimiter: str | None = None
    escapes: bool | None = None  # whether a backslash in TSV begins an escape
    decimal_mark: str | None = None  # "point" or "comma"
    skip_unknown: bool = False
