"""Waiting for what goes on without the one who waits."""

from __future__ import annotations

import asyncio
from typing import TypeVar

T = TypeVar("T")


async def shielded(work: asyncio.Future[T]) -> T:
    """The result of the work, or what it raises. A cancellation ends the waiting at once, and not the work.

    A failure that comes after that is nobody's. `asyncio.shield` reports it as unheard since Python 3.14, and takes
    other steps there than before, so that a simulated history would not be the same on every Python.
    """
    try:
        if not work.done():
            await asyncio.wait([work])
    except asyncio.CancelledError:
        work.add_done_callback(_heard)
        raise
    return work.result()


def _heard(work: asyncio.Future[T]) -> None:
    if not work.cancelled():
        work.exception()
