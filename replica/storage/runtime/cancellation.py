"""Work that must not stop half way when the one who waits for it is cancelled."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, TypeVar

from coordinator.primitives.shielded import shielded

T = TypeVar("T")


async def to_the_end(work: Coroutine[Any, Any, T]) -> T:
    """Return the result of the work. A cancellation is deferred until the work is done."""
    working = asyncio.create_task(work)
    try:
        return await shielded(working)
    except asyncio.CancelledError:
        while not working.done():
            with suppress(asyncio.CancelledError):  # a second one changes nothing
                await asyncio.wait([working])
        raise


def resume_cancellation() -> None:
    """Raise CancelledError if this task was cancelled. A TaskGroup drops it when one of its tasks fails meanwhile."""
    if (task := asyncio.current_task()) and task.cancelling():
        raise asyncio.CancelledError
