"""How long asynchronous inserts wait for others: the longer, the faster they come. Pure: time comes in.

ClickHouse: AsynchronousInsertQueue.cpp, `getBusyWaitTimeoutMs`, `pushDataChunk` and `validateSettings`.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

from replica.api.commands import InsertOptions
from replica.api.errors import InvalidSettingValue

_FIRST_MS = InsertOptions().async_insert_busy_timeout_min_ms


def require_usable(options: InsertOptions) -> None:
    """Raises InvalidSettingValue for a longest time of zero, and for rates by which the time would not change."""
    if options.async_insert_busy_timeout_max_ms == 0:
        raise InvalidSettingValue("async_insert_busy_timeout_max_ms must be at least 1")
    if not options.async_insert_use_adaptive_busy_timeout:
        return
    for name in ("async_insert_busy_timeout_increase_rate", "async_insert_busy_timeout_decrease_rate"):
        rate = getattr(options, name)
        if not (rate > 0 and math.isfinite(rate)):
            raise InvalidSettingValue(
                f"{name} must be greater than 0, or set async_insert_use_adaptive_busy_timeout to 0"
            )


@dataclass(frozen=True, slots=True)
class BusyTimeout:
    """The `milliseconds` that a buffer waits from its first insert on, and what they follow from.

    `last_insert` is when an insert came last, `flushes` when the last two flushes succeeded, in seconds of one clock.
    Each insert brings its own settings.
    """

    milliseconds: int = _FIRST_MS
    last_insert: float | None = None
    flushes: tuple[float, ...] = ()

    def after_insert(self, options: InsertOptions, now: float) -> BusyTimeout:
        """What an insert makes of it: longer after another within the shortest time, shorter after a pause.

        A pause is one if the last two flushes were as far apart, too. Without
        `async_insert_use_adaptive_busy_timeout` it is always the longest time.
        """
        longest = options.async_insert_busy_timeout_max_ms
        shortest = max(options.async_insert_busy_timeout_min_ms, 1)
        if options.async_insert_use_adaptive_busy_timeout:
            milliseconds = min(max(self._adapted(options, shortest, longest, now), shortest), longest)
        else:
            milliseconds = longest
        return replace(self, milliseconds=milliseconds, last_insert=now)

    def after_flush(self, now: float) -> BusyTimeout:
        """What the end of a successful flush makes of it."""
        return replace(self, flushes=(*self.flushes[-1:], now))

    def is_overdue(self, options: InsertOptions, now: float) -> bool:
        """Whether inserts are so rare that one that comes now is not to wait for others at all."""
        return options.async_insert_use_adaptive_busy_timeout and self._paused(
            options.async_insert_busy_timeout_max_ms, now
        )

    def _adapted(self, options: InsertOptions, shortest: int, longest: int, now: float) -> int:
        current = self.milliseconds
        if self.last_insert is None or len(self.flushes) < 2:
            return current
        if self.last_insert + shortest / 1000 > now:
            longer = min(current * (1 + options.async_insert_busy_timeout_increase_rate), longest)
            return max(int(longer), current + 1)
        shorter = min(int(current / (1 + options.async_insert_busy_timeout_decrease_rate)), current - 1)
        return shorter if self._paused(shorter, now) else current

    def _paused(self, milliseconds: int, now: float) -> bool:
        """Whether the last insert is longer ago than that, and the last two flushes were further apart."""
        if self.last_insert is None or len(self.flushes) < 2:
            return False
        seconds = milliseconds / 1000
        before, last = self.flushes
        return self.last_insert + seconds < now and before + seconds < last
