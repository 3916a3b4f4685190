"""Lay out lines of text within a width."""

from __future__ import annotations

import textwrap
from collections.abc import Sequence

WIDTH = 100


def wrapped(text: str, width: int, prefix: str = "") -> list[str]:
    """Break the text into lines. The first begins with `prefix`, and the others are indented as far."""
    indent = " " * len(prefix)
    return textwrap.wrap(text, width, initial_indent=prefix, subsequent_indent=indent, break_on_hyphens=False)


def shortened(text: str, width: int) -> str:
    """Replace the middle of a text that is too long with `…`."""
    if len(text) <= width:
        return text
    head = width // 5
    return f"{text[:head]}…{text[head + 1 - width :]}"


def aligned(rows: Sequence[Sequence[str]]) -> list[str]:
    """Return one line for each row, with the cells padded to form columns. Empty columns are left out."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True) if width) for row in rows]


def table_heading(name: str, path: str) -> str:
    """Return a table's name with its znode path. A table whose name is unknown is named by its path."""
    return name if path in ("", name) else f"{name} ({path})"
