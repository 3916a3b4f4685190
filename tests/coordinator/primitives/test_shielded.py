"""`shielded` ends with its work, or alone when it is cancelled; nobody is told of what nobody waits for any more."""

from __future__ import annotations

import asyncio
import gc
from typing import Any

import pytest

from coordinator.primitives.shielded import shielded

pytestmark = pytest.mark.real_time  # they depend on the order in which asyncio's own loop runs callbacks


async def work(ends: asyncio.Event, failure: Exception | None = None) -> str:
    await ends.wait()
    if failure is not None:
        raise failure
    return "done"


@pytest.fixture
async def reported() -> list[dict[str, Any]]:
    """What asyncio would log."""
    contexts: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda loop, context: contexts.append(context))
    return contexts


async def test_it_returns_and_raises_what_the_work_does() -> None:
    ends = asyncio.Event()
    working = asyncio.create_task(work(ends))
    waiting = asyncio.create_task(shielded(working))
    failing = asyncio.create_task(shielded(asyncio.create_task(work(ends, KeyError("k")))))
    await asyncio.sleep(0)
    ends.set()
    assert await waiting == "done"
    assert await shielded(working) == "done"
    with pytest.raises(KeyError):
        await failing


async def test_work_that_is_done_costs_no_step() -> None:
    done = asyncio.get_running_loop().create_future()
    done.set_result(1)
    steps: list[str] = []
    asyncio.get_running_loop().call_soon(steps.append, "another callback")
    assert await shielded(done) == 1
    assert steps == []


async def test_a_cancellation_ends_the_waiting_alone() -> None:
    ends = asyncio.Event()
    working = asyncio.create_task(work(ends))
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await shielded(working)
    assert not working.done()
    ends.set()
    assert await working == "done"


async def test_the_work_itself_can_be_cancelled() -> None:
    working = asyncio.create_task(work(asyncio.Event()))
    waiting = asyncio.create_task(shielded(working))
    await asyncio.sleep(0)
    working.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting


@pytest.mark.parametrize("at_the_same_time", [False, True])
async def test_a_failure_after_the_waiting_is_nobodys(at_the_same_time: bool, reported: list[dict[str, Any]]) -> None:
    ends = asyncio.Event()
    working = asyncio.create_task(work(ends, KeyError("k")))
    waiting = asyncio.create_task(shielded(working))
    await asyncio.sleep(0)
    if at_the_same_time:
        ends.set()
        while not working.done():
            await asyncio.sleep(0)
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting
    ends.set()
    await asyncio.wait([working])
    del working, waiting
    await asyncio.sleep(0)
    gc.collect()
    assert reported == []
