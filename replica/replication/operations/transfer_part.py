"""Receive a part's files from another replica, within the bandwidth limits of both.

ClickHouse throttles while it streams (DataPartsExchange.cpp). Here the part arrives in one response, and the receiver
then waits for as long as the stream would have taken. The timeout applies to the request, and not to that wait.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from replica.api.commands import Action
from replica.api.errors import NoSuchDataPart
from replica.replication.state.replicated import TableState
from replica.storage.runtime.environment import PartFiles, PartRequest
from replica.storage.telemetry.running_operations import RunningFetch

_BUFFER_BYTES = 1 << 20  # ClickHouse: DBMS_DEFAULT_BUFFER_SIZE


async def transfer_part(state: TableState, fetch: RunningFetch) -> PartFiles:
    """Raises as `PartTransfer.fetch`, and Aborted if SYSTEM STOP FETCHES interrupts a wait."""
    files = await _request(state, fetch, has_waited=False)
    fetch.total_bytes = files.size
    await _wait_for_bandwidth(state, fetch, files.send_seconds)
    if files.send_seconds:
        # Fail if the sender has crashed or stopped its sends meanwhile. ClickHouse keeps a part while sending it.
        with suppress(NoSuchDataPart):
            await _request(state, fetch, has_waited=True)
    return files


async def _request(state: TableState, fetch: RunningFetch, *, has_waited: bool) -> PartFiles:
    return await state.environment.transfer.fetch(
        fetch.host.interserver_address,
        PartRequest(fetch.replica.root, str(fetch.part), has_waited),
        state.server.settings.replicated_fetches_timeout_seconds,
    )


async def _wait_for_bandwidth(state: TableState, fetch: RunningFetch, send_seconds: float) -> None:
    """Count the bytes as read, one buffer at a time."""
    loop = asyncio.get_running_loop()
    started = loop.time()
    while size := min(_BUFFER_BYTES, fetch.total_bytes - fetch.bytes_read):
        if send_seconds:
            sent_at = started + send_seconds * (fetch.bytes_read + size) / fetch.total_bytes
            await asyncio.sleep(max(0, sent_at - loop.time()))
        # The end of a wait wakes the queues whose entries it has postponed.
        throttled = await state.fetch_throttler.wait_for(size, state.server.pools.fetches.wake)
        if throttled or send_seconds:
            state.blockers.check(Action.FETCHES)
        fetch.bytes_read += size
