"""Open a session with ZooKeeper or Keeper for one piece of work."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import Awaitable, Callable
from typing import TypeVar

from coordinator.api import CoordinatorUnreachable, Session
from coordinator.clients.kazoo_client import KazooCoordinator

T = TypeVar("T")

CONNECT_SECONDS = 10.0
_CLOSE_SECONDS = 1.0


def with_session(
    address: str,
    work: Callable[[Session], Awaitable[T]],
    seconds: float = CONNECT_SECONDS,
    *,
    bounded: bool = False,
    digest: str = "",
    tls: ssl.SSLContext | None = None,
) -> T:
    """Run `work` in a new session. Raises CoordinatorUnreachable.

    `seconds` is the time limit for connecting and, if `bounded`, for each response. The whole work has no limit,
    because it grows with the number of tables.
    """

    async def run() -> T:
        session = await KazooCoordinator(address, connect_timeout_seconds=seconds, digest=digest, tls=tls).connect()
        try:
            return await (_while_responding(session, work(session), seconds) if bounded else work(session))
        except TimeoutError:
            raise CoordinatorUnreachable(f"{address}: no response in {seconds:g} s") from None
        finally:
            await _closed(session)

    return asyncio.run(run())


async def _while_responding(session: Session, work: Awaitable[T], seconds: float) -> T:
    """Raises TimeoutError. A session answers in order, so a probe also waits for all earlier requests."""
    task = asyncio.ensure_future(work)
    try:
        while not (await asyncio.wait([task], timeout=seconds / 10))[0]:
            await asyncio.wait_for(session.exists("/"), seconds)
        return task.result()
    finally:
        task.cancel()


async def _closed(session: Session) -> None:
    """End the session. A service that no longer responds will expire it."""
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(session.close(), _CLOSE_SECONDS)
