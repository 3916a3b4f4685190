"""Waits on virtual time: for a random pause, or for work that must end within a limit."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from clickhouse_sim.simulation.model.errors import DidNotConverge
from replica.storage.runtime.environment import Chance

CONVERGENCE_SECONDS = 900

R = TypeVar("R")
Reason = Callable[[], Awaitable[object]]


async def pause(chance: Chance, longest_seconds: int, label: str = "pause of the operator") -> None:
    """Sleep for a random number of tenths of a second, at least one."""
    await asyncio.sleep(chance.choose(label, range(1, longest_seconds * 10)) / 10)


async def within(seconds: float, work: Awaitable[R], failure: str, reason: Reason | None = None) -> R:
    """Await `work`. After `seconds`, raise DidNotConverge with `failure` followed by the result of `reason`."""
    try:
        async with asyncio.timeout(seconds):
            return await work
    except TimeoutError:
        raise DidNotConverge(failure if reason is None else f"{failure} {await reason()}") from None
