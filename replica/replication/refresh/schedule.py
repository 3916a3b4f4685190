"""The time slots of a REFRESH clause, in Unix seconds and UTC.

ClickHouse: RefreshSchedule.cpp, CalendarTimeInterval.cpp.
"""

from __future__ import annotations

import numpy as np

from replica.api.commands import Interval, Refresh

_DAY = 86_400
_A_MONDAY = -3 * _DAY  # periods are aligned to it, so that weeks begin on Mondays


def next_slot(refresh: Refresh, last: int) -> int:
    """Return the first slot after the one that was completed last."""
    if not refresh.is_every:
        return _plus(last, refresh.period)
    start = _period_start(last, refresh.period)
    slot = _plus(start, refresh.offset)
    return slot if slot > last else _plus(_plus(start, refresh.period), refresh.offset)


def completed_slot(refresh: Refresh, last: int, started: int, ended: int, *, requested: bool) -> int:
    """Return the slot that a refresh completes. Missed slots are skipped, and RANDOMIZE FOR may start one early."""
    if not refresh.is_every:
        return ended
    start = _period_start(started, refresh.period)
    if (slot := _plus(start, refresh.offset)) > started:
        slot = _plus(_period_start(start - 1, refresh.period), refresh.offset)
    return slot if requested else max(slot, next_slot(refresh, last))


def spread_seconds(refresh: Refresh) -> int:
    """Return the width of the window, centered on a slot, in which its refresh starts."""
    years, months = divmod(refresh.spread.months, 12)
    return (years * 365 + months * 28) * _DAY + refresh.spread.seconds


def backoff_seconds(refresh: Refresh, failures: int) -> float:
    doubled = refresh.refresh_retry_initial_backoff_ms << min(failures - 1, 62)
    return max(1, min(doubled, refresh.refresh_retry_max_backoff_ms)) / 1000


def _plus(time: int, interval: Interval) -> int:
    month = _month_of(time)
    return time + _month_start(month + interval.months) - _month_start(month) + interval.seconds


def _period_start(time: int, period: Interval) -> int:
    if period.months:
        return _month_start(_month_of(time) // period.months * period.months)
    return time - (time - _A_MONDAY) % period.seconds


def _month_of(time: int) -> int:
    return int(np.datetime64(time, "s").astype("datetime64[M]").astype(np.int64))


def _month_start(month: int) -> int:
    return int(np.datetime64(month, "M").astype("datetime64[s]").astype(np.int64))
