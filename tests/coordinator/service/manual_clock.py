"""A server whose sessions age only when the test says so, however long the journal takes to sync."""

from __future__ import annotations

import asyncio

from coordinator.service.server import CoordinatorServer


class ManualClockServer(CoordinatorServer):
    _clock_ms = 0

    async def start(self) -> None:
        self._clock_ms = super()._now_ms()
        await super().start()

    async def advance(self, milliseconds: int) -> None:
        """Move the clock, and wait for the tick that expires overdue sessions."""
        self._clock_ms += milliseconds
        ticks = self._ticks
        async with asyncio.timeout(20):
            while self._ticks == ticks:
                await asyncio.sleep(0.01)

    def _now_ms(self) -> int:
        return self._clock_ms
