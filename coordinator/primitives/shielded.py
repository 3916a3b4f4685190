"""Await a future without cancelling it when the waiter is cancelled."""

from __future__ import annotations

import asyncio
from typing import TypeVar

T = TypeVar("T")


async def shielded(work: asyncio.Future[T]) -> T:
    """Return the future's result or raise its exception. Cancellation ends only the wait.

    A later failure is discarded. `asyncio.shield` logs it and schedules differently since Python 3.14, which would
    make simulations depend on the Python version.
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
