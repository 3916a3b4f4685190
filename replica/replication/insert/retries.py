"""Retry limits and backoff of an insert after coordinator errors."""

from __future__ import annotations

import asyncio

from replica.definition.metadata.settings import ServerSettings


class KeeperRetries:
    """A retry budget: `insert_keeper_max_retries` waits, with a backoff that doubles up to its maximum."""

    def __init__(self, settings: ServerSettings, retries: int | None = None) -> None:
        self._left = settings.insert_keeper_max_retries if retries is None else retries
        self._wait_ms = settings.insert_keeper_retry_initial_backoff_ms
        self._longest_wait_ms = settings.insert_keeper_retry_max_backoff_ms

    async def wait(self) -> bool:
        """Wait before the next attempt. Return False immediately if no retry is left."""
        if self._left == 0:
            return False
        self._left -= 1
        await asyncio.sleep(self._wait_ms / 1000)
        self._wait_ms = min(2 * self._wait_ms, self._longest_wait_ms)
        return True
