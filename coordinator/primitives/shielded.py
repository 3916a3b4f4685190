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
    if work.done():
        return work.result()
    waiter: asyncio.Future[None] = work.get_loop().create_future()

    def wake(_: object) -> None:
        if not waiter.done():
            waiter.set_result(None)

    work.add_done_callback(wake)
    try:
        await waiter
    except asyncio.CancelledError:
        work.remove_done_callback(wake)
        work.add_done_callback(_heard)
        raise
    return work.result()


def _heard(work: asyncio.Future[T]) -> None:
    if not work.cancelled():
        work.exception()
