"""Status and error messages, printed to stderr."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from clickhouse_sim.cli.output.screen import write
from clickhouse_sim.terminal.escaping import printable

_QUIET_SECONDS = 3.0


def narrate(sentence: str) -> None:
    """Print a message to stderr, with control characters escaped."""
    write(f"{printable(sentence)}\n", err=True)


@contextmanager
def reporting_if_slow(sentence: str) -> Iterator[None]:
    """Print the message if the block takes more than three seconds."""
    timer = threading.Timer(_QUIET_SECONDS, narrate, [sentence])
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def complain(sentence: str) -> None:
    """Print an error message, without credentials."""
    from clickhouse_sim.access.redaction import redacted

    narrate(f"Error: {redacted(sentence)}")


def row_count(rows: int, width: int) -> str:
    """Return a row count padded so that it lines up with those on other lines."""
    return f"{rows:>{width},} {'row ' if rows == 1 else 'rows'}"
