"""The work on whose behalf a task sends coordinator requests, so that a trace can select its own.

A cause is the id of a trace, or the path of a queue entry. Tasks inherit it, and Flight calls pass it on to other
servers. The flush of asynchronous inserts has the causes of all of them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

CAUSES: ContextVar[tuple[str, ...]] = ContextVar("causes", default=())


@contextmanager
def caused_by(causes: Iterable[str]) -> Iterator[None]:
    """Attribute the requests of the `with` block to these causes only."""
    token = CAUSES.set(tuple(causes))
    try:
        yield
    finally:
        CAUSES.reset(token)
