"""The queries that a server is running, by `query_id` (`ProcessList.cpp`)."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from clickhouse_sim.sql.execute.progress import Progress
from clickhouse_sim.sql.session.cancellation import Cancellation
from replica.api.errors import QueryWithSameIdIsAlreadyRunning, TooManySimultaneousQueries
from replica.storage.telemetry.query_log import QueryLog, QueryReport

_REPLACE_SECONDS = 5.0  # replace_running_query_max_wait_ms
_MAX_POSTED = 32  # reports that wait for a reader of the log before they wake the event loop


class RunningQueries:
    """Thread-safe. Methods may block. With a `log`, construct it on the server's event loop."""

    def __init__(self, limit: int, log: QueryLog | None = None) -> None:
        self._log = log and (log, asyncio.get_running_loop())
        self.limit = limit
        self._running: dict[str, Cancellation] = {}
        self._ended = threading.Condition()

    @contextmanager
    def register(
        self,
        query_id: str,
        cancellation: Cancellation,
        *,
        replace: bool = False,
        interface: int = 0,
        user_agent: str = "",
    ) -> Iterator[Progress]:
        """Hold the id during the `with` block, and log the query. With `replace`, first cancel the one that has it.

        Raises QueryWithSameIdIsAlreadyRunning and TooManySimultaneousQueries.
        """
        if replace and (earlier := self._running.get(query_id)):
            earlier.cancel()
        with self._ended:
            if not self._ended.wait_for(lambda: query_id not in self._running, _REPLACE_SECONDS if replace else 0):
                raise QueryWithSameIdIsAlreadyRunning(f"Query with id = {query_id} is already running")
            if len(self._running) >= self.limit:
                raise TooManySimultaneousQueries(
                    f"Too many simultaneous queries. Maximum: {self.limit}. Retry, or raise the server setting "
                    "max_concurrent_queries"
                )
            self._running[query_id] = cancellation
        progress = Progress(cancellation, self._report, interface, user_agent)
        try:
            yield progress
        except BaseException as problem:
            progress.ended(problem)
            raise
        else:
            progress.ended(None)
        finally:
            with self._ended:
                del self._running[query_id]
                self._ended.notify_all()

    def _report(self, query: QueryReport, progress: Progress) -> None:
        if self._log:
            log, loop = self._log
            if log.post(query, progress) >= _MAX_POSTED:
                with suppress(RuntimeError):  # the loop is closed
                    loop.call_soon_threadsafe(log.collect)

    @property
    def count(self) -> int:
        return len(self._running)

    def cancel_all(self) -> None:
        for cancellation in list(self._running.values()):
            cancellation.cancel()
