"""Open a session with ZooKeeper or Keeper for one piece of work, or keep one for many."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import threading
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


class KeptSession:
    """One session for all work of a long-running command, from any thread. A dead one is replaced at the next call.

    Opening a session is a write on every server of the ensemble, and one snapshot would open several.
    """

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="session", daemon=True)
        self._thread.start()
        self._connecting = asyncio.Lock()
        self._address = ""
        self._session: Session | None = None

    def run(
        self,
        address: str,
        work: Callable[[Session], Awaitable[T]],
        *,
        digest: str = "",
        tls: ssl.SSLContext | None = None,
    ) -> T:
        """Like `with_session`."""

        async def run() -> T:
            async with self._connecting:
                if not (self._session and self._session.alive and address == self._address):
                    await self._end_session()
                    service = KazooCoordinator(
                        address, connect_timeout_seconds=CONNECT_SECONDS, digest=digest, tls=tls
                    )
                    self._session, self._address = await service.connect(), address
                session = self._session
            return await work(session)

        return asyncio.run_coroutine_threadsafe(run(), self._loop).result()

    def close(self) -> None:
        """End the session, cancel unfinished work and stop the thread."""
        asyncio.run_coroutine_threadsafe(self._end_all(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    async def _end_all(self) -> None:
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        await self._end_session()

    async def _end_session(self) -> None:
        session, self._session = self._session, None
        if session:
            await _closed(session)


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
