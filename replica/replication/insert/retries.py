"""Retry limits and backoff of an insert after coordinator errors."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from replica.api.commands import InsertOptions
from replica.api.errors import QueryWasCancelled, TimeoutExceeded
from replica.definition.metadata.settings import ServerSettings
from replica.replication.state.stored_table import ServerShare


class QueryLimits:
    """What ends an insert while it waits for the coordinator or a quorum (ProcessList.cpp, `checkTimeLimit`).

    The time counts from the start of the query if that is running on this server, and otherwise from now.
    """

    def __init__(self, server: ServerShare, options: InsertOptions) -> None:
        self._server = server
        self._options = options
        self._started = server.environment.clock.now()

    def check(self) -> None:
        """Raise QueryWasCancelled after KILL QUERY, and TimeoutExceeded after `max_execution_time`."""
        query = self._server.queries.find(self._options.query_id)
        if query is not None and query.is_cancelled:
            raise QueryWasCancelled("Query was cancelled")
        settings = dict(self._options.view_settings)
        try:
            seconds = float(settings["max_execution_time"])
        except (KeyError, ValueError):
            return
        elapsed = self._server.environment.clock.now() - (query.started if query else self._started)
        if 0 < seconds < elapsed and settings.get("timeout_overflow_mode") != "break":
            raise TimeoutExceeded(
                f"Timeout exceeded: elapsed {elapsed * 1000:.0f} ms, maximum: {seconds * 1000:.0f} ms"
            )


class KeeperRetries:
    """A retry budget: `insert_keeper_max_retries` waits, with a backoff that doubles up to its maximum."""

    def __init__(
        self, settings: ServerSettings, retries: int | None = None, check: Callable[[], None] = lambda: None
    ) -> None:
        self._check = check
        self._left = settings.insert_keeper_max_retries if retries is None else retries
        self._wait_ms = settings.insert_keeper_retry_initial_backoff_ms
        self._longest_wait_ms = settings.insert_keeper_retry_max_backoff_ms

    async def wait(self) -> bool:
        """Wait before the next attempt. Return False immediately if no retry is left. Raises as `check`."""
        if self._left == 0:
            return False
        self._left -= 1
        self._check()
        await asyncio.sleep(self._wait_ms / 1000)
        self._check()
        self._wait_ms = min(2 * self._wait_ms, self._longest_wait_ms)
        return True
