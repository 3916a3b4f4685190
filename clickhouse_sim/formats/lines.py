"""Read text input line by line, with a bound on the memory that one line can take."""

from __future__ import annotations

from collections.abc import Iterator
from typing import IO, AnyStr

from replica.api.errors import CannotParseText

MAX_LINE_LENGTH = 64 << 20


def bounded_lines(source: IO[AnyStr]) -> Iterator[AnyStr]:
    """Yield lines with their endings. Raise CannotParseText at an oversized line, without reading the rest of it."""
    number = 0
    while line := source.readline(MAX_LINE_LENGTH + 1):
        number += 1
        if len(line) > MAX_LINE_LENGTH and line[-1:] not in ("\n", b"\n"):
            raise line_too_long(number)
        yield line


def line_too_long(number: int) -> CannotParseText:
    """Return the error for a line that exceeds `MAX_LINE_LENGTH`."""
    return CannotParseText(
        f"Line {number} is longer than the limit of {MAX_LINE_LENGTH >> 20} MiB. Put each record on its own line."
    )
