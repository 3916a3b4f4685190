"""What people are told on stderr; never data."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

import click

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


def counted(count: int, thing: str) -> str:
    """`1 row`, `2,000 rows`."""
    return f"{count:,} {thing}{'' if count == 1 else 's'}"
