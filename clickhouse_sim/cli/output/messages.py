"""What people are told on stderr; never data."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

import click

from replica.protocol.plurals import counted as counted

_QUIET_SECONDS = 3.0


def narrate(sentence: str) -> None:
    """Tell people what happens."""
    click.echo(sentence, err=True)


@contextmanager
def told_if_slow(sentence: str) -> Iterator[None]:
    """Tell it if the block is not done after three seconds."""
    timer = threading.Timer(_QUIET_SECONDS, narrate, [sentence])
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def complain(sentence: str) -> None:
    """Say what went wrong."""
    click.echo(f"Error: {sentence}", err=True)


def row_count(rows: int, width: int) -> str:
    """Return a row count padded so that it lines up with those on other lines."""
    return f"{rows:>{width},} {'row ' if rows == 1 else 'rows'}"
