"""Hold a request that has arrived, and execute it after its client has given up.

ClickHouse does not cancel a write when its client goes away (`cancel_http_readonly_queries_on_client_close` applies
only to reads), so a retry can overtake the first request.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from clickhouse_sim.faults.catalog import Effect, Fault
from clickhouse_sim.sql.execute.request import Client
from replica.api.errors import QueryWasCancelled

_POLL_SECONDS = 0.005


async def lose_client(
    fault: Fault, client: Client, seconds: float, is_over: Callable[[], bool] = lambda: False
) -> bool:
    """End the client's wait for a held request. Return False if it was still waiting after `seconds` or `is_over`.

    Raises QueryWasCancelled if it was killed or replaced meanwhile.
    """
    if fault.effect is not Effect.DELAY:
        if fault.ends_query and client.registration:  # only its rows remain, in the asynchronous insert queue
            client.registration.__exit__(fault.error, fault.raised(), None)
        client.cut_off(fault.raised())
        return True
    await _wait(lambda: client.has_left() or client.is_cancelled() or is_over(), seconds)
    if not client.has_left():
        _check_cancellation(client)
        return False
    return True


async def await_release(fault: Fault, client: Client, is_released: Callable[[], bool], seconds: float) -> None:
    """Return when a request without a client may be executed. Raises if it is dropped, killed or replaced."""
    if not fault.is_late:
        raise fault.raised()
    await _wait(lambda: is_released() or client.is_cancelled(), seconds)
    _check_cancellation(client)


def _check_cancellation(client: Client) -> None:
    if client.is_cancelled():
        raise QueryWasCancelled("Query was cancelled")


async def _wait(is_done: Callable[[], bool], seconds: float) -> None:
    """Other threads change what `is_done` reads, and a socket has no event for it."""
    deadline = time.monotonic() + seconds
    while not is_done() and time.monotonic() < deadline:
        await asyncio.sleep(_POLL_SECONDS)
