"""Progress bars, shown on stderr if it is a terminal that supports redrawing."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from clickhouse_sim.cli.output.screen import showing
from clickhouse_sim.terminal.escaping import printable
from replica.protocol.plurals import counted

Advance = Callable[[int, int, int], None]
"""Takes how many rows, blocks and duplicate blocks there were so far."""


def has_progress_bar() -> bool:
    if not sys.stderr.isatty():
        return False
    from clickhouse_sim.cli.output.pretty import is_plain

    return not is_plain(sys.stderr)


@contextmanager
def progress_bar(what: str) -> Iterator[Callable[[str, int, int], None]]:
    """Yield a function that sets the text, the steps done and their total, 0 if unknown. The bar is transient."""
    if not has_progress_bar():
        yield lambda text, done, total: None
        return
    from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn

    from clickhouse_sim.cli.output.pretty import console_of

    columns = (TextColumn("{task.description}", markup=False), BarColumn(bar_width=12), TimeElapsedColumn())
    console = console_of(sys.stderr)
    bar = Progress(*columns, console=console, transient=True, redirect_stdout=False, redirect_stderr=False)
    with showing(bar):
        task = bar.add_task(_one_line(what), total=None)
        yield lambda text, done, total: bar.update(
            task, description=_one_line(text), completed=done, total=total or None
        )


def _one_line(text: str) -> str:
    return " ".join(printable(text).split())


@contextmanager
def insert_progress(what: str) -> Iterator[Advance]:
    """Show the rows, rows per second, blocks and duplicates of an insert."""
    begun = time.monotonic()
    with progress_bar(what) as update:

        def advance(rows: int, blocks: int, duplicates: int) -> None:
            rate = rows / max(time.monotonic() - begun, 1e-3)
            counts = f"{counted(blocks, 'block')}, {counted(duplicates, 'duplicate')}"
            update(f"{what}: {counted(rows, 'row')}, {rate:,.0f} rows/s, {counts}", 0, 0)

        yield advance
