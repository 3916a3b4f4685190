"""Human-readable output: a table if it fits the terminal, otherwise one value per line; a tree for znodes."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TextIO

from rich import box
from rich.cells import cell_len, set_cell_size
from rich.console import Console, Group, RenderableType
from rich.table import Table
from rich.text import Text

from clickhouse_sim.cli.output.lines import WIDTH, wrapped
from clickhouse_sim.cli.output.listing import Branch, Listing
from clickhouse_sim.cli.output.record_formats import Vertical
from clickhouse_sim.cli.output.values import is_number, shown
from clickhouse_sim.terminal.escaping import printable

_WIDTH_OF_A_FILE = 200
_READABLE = 28
"""A column is not made narrower than this, or than its longest value."""


def console_of(stream: TextIO, *, is_tree: bool = False) -> Console:
    """A console that writes no escape codes where NO_COLOR is set."""
    width_of_a_file = WIDTH if is_tree else _WIDTH_OF_A_FILE
    return Console(
        file=stream,
        width=None if stream.isatty() else width_of_a_file,
        highlight=False,
        color_system=None if os.environ.get("NO_COLOR") else "auto",
    )


def is_plain(stream: TextIO) -> bool:
    """Whether nothing may move on the stream: it is no terminal, a dumb one, or NO_COLOR is set."""
    return not stream.isatty() or bool(os.environ.get("NO_COLOR")) or os.environ.get("TERM") in (None, "", "dumb")


def picture(listing: Listing, width: int) -> tuple[RenderableType, list[str]]:
    """Return the listing for a terminal of that width, and the messages to print after it."""
    if listing.tree:
        messages = [line for sentence in listing.narration for line in wrapped(sentence, width)]
        return _unwrapped("\n".join(_branch(branch, width) for branch in listing.tree)), messages
    if not listing.rows:
        return Group(), listing.narration
    columns = [printable(column) for column in listing.columns]
    grid = _Grid(columns, [[shown(value, listing.null) for value in row] for row in listing.rows])
    numeric = [
        column
        for index, column in enumerate(columns)
        if all(row[index] is None or is_number(row[index]) for row in listing.rows)
    ]
    fitting = _without_spare(grid, listing.spare, width)
    if fitting is None:
        return _unwrapped(_one_value_a_line(grid)), listing.narration
    left_out = [column for column in grid.columns if column not in fitting.columns]
    notes = (
        [f"Columns omitted to fit the terminal: {', '.join(left_out)}; use --format vertical to see all."]
        if left_out
        else []
    )
    return _table(fitting, numeric), [*listing.narration, *notes]


@dataclass(frozen=True, slots=True)
class _Grid:
    """Columns and their cells as text."""

    columns: list[str]
    rows: list[list[str]]

    @property
    def widths(self) -> list[int]:
        return [
            max(cell_len(line) for cell in (column, *(row[index] for row in self.rows)) for line in cell.split("\n"))
            for index, column in enumerate(self.columns)
        ]

    def fits(self, width: int) -> bool:
        return sum(min(each, _READABLE) + 3 for each in self.widths) + 1 <= width

    def without(self, column: str) -> _Grid:
        gone = self.columns.index(column)
        return _Grid(_but(self.columns, gone), [_but(row, gone) for row in self.rows])

    def says_nothing(self, column: str) -> bool:
        index = self.columns.index(column)
        return all(row[index] == "" for row in self.rows)


def _but(items: list[str], index: int) -> list[str]:
    return items[:index] + items[index + 1 :]


def _without_spare(grid: _Grid, spare: Sequence[str], width: int) -> _Grid | None:
    """The grid, or as much of it as fits, in a readable width; None when that cannot be."""
    silent = [column for column in grid.columns if spare and grid.says_nothing(column)]
    leaving = [*silent, *(column for column in spare if column not in silent)]
    while not grid.fits(width):
        if not leaving or len(grid.columns) == 1:
            return None
        grid = grid.without(leaving.pop(0))
    return grid


def _table(grid: _Grid, numeric: Sequence[str]) -> Table:
    table = Table(box=box.ROUNDED, header_style="bold")
    for column in grid.columns:
        table.add_column(Text(column), justify="right" if column in numeric else "left", overflow="fold")
    for row in grid.rows:
        table.add_row(*(Text(cell) for cell in row))
    return table


def _one_value_a_line(grid: _Grid) -> str:
    writer = Vertical()
    return (writer.begin(grid.columns) + "".join(map(writer.row, grid.rows))).rstrip("\n")


def _branch(branch: Branch, width: int) -> str:
    """Return the name and the first line of the text beside it, with `…` for what is left out."""
    if branch.wraps:
        return "\n".join(wrapped(printable(f"{branch.name}  {branch.beside}"), width, prefix="  " * branch.depth))
    first, *more = shown(branch.beside).split("\n", 1)
    line = f"{'  ' * branch.depth}{printable(branch.name)}{'  ' if first else ''}{first}".expandtabs(1).rstrip()
    if cell_len(line) > width:
        return set_cell_size(line, width - 1) + "…"
    return f"{line[: width - 2]} …" if more and more[0] else line


def _unwrapped(text: str) -> Text:
    return Text(text, no_wrap=True, overflow="ignore")
