"""Write to stdout and stderr without colliding with a progress bar on the same terminal."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import click

if TYPE_CHECKING:
    from rich.progress import Progress

_lock = threading.RLock()  # "Still waiting" messages come from timer threads.
_bar: Progress | None = None


@contextmanager
def showing(bar: Progress) -> Iterator[None]:
    """Keep a transient progress bar below everything that `write` prints."""
    global _bar
    try:
        with _lock:
            _bar = bar
            bar.start()
        yield
    finally:
        with _lock:
            _bar = None
            bar.stop()


def write(output: str | bytes, *, err: bool = False) -> None:
    """Print to stdout or stderr without adding a newline."""
    with _lock:
        bar = _bar if err or sys.stdout.isatty() else None
        if bar is not None:
            bar.stop()
        click.echo(output, nl=False, err=err)
        # Redrawing the bar would erase an unfinished line.
        if bar is not None and output[-1:] in ("\n", b"\n"):
            bar.start()
