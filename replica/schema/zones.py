"""UTC offsets of time zones.

Uses Python's zoneinfo because Arrow has no daylight saving rules after 2037.
"""

from __future__ import annotations

import datetime
import zoneinfo
from collections.abc import Callable
from functools import partial

import numpy as np

_EPOCH = datetime.datetime(1970, 1, 1)

# No zone changes its offset elsewhere than at a whole quarter of an hour in the years that DateTime has, but for
# Monrovia's last half minute in 1972.
_QUARTER = 900


def offsets_at_instants(instants: np.ndarray, zone: str) -> np.ndarray:
    """Seconds that local time is ahead of UTC at instants, which are seconds since 1970."""
    return _offsets(instants, zone, datetime.datetime.fromtimestamp)


def offsets_at_local_times(local: np.ndarray, zone: str) -> np.ndarray:
    """The same at local times, given as seconds from 1970-01-01 00:00:00 on the local clock.

    A time that the clock shows twice, or skips, is the earlier of the two instants that it could be.
    """
    return np.asarray(np.maximum(*offsets_around(local, zone)))


def offsets_around(local: np.ndarray, zone: str) -> tuple[np.ndarray, np.ndarray]:
    """The offsets before and after the clock is set over each local time; equal where it is not."""
    return _offsets(local, zone, partial(_on_the_clock, 0)), _offsets(local, zone, partial(_on_the_clock, 1))


def _on_the_clock(fold: int, seconds: int, tz: zoneinfo.ZoneInfo) -> datetime.datetime:
    return (_EPOCH + datetime.timedelta(seconds=seconds)).replace(tzinfo=tz, fold=fold)


def _offsets(
    seconds: np.ndarray, zone: str, moment: Callable[[int, zoneinfo.ZoneInfo], datetime.datetime]
) -> np.ndarray:
    if zone == "UTC":
        return np.zeros(seconds.shape, np.int64)
    tz = zoneinfo.ZoneInfo(zone)
    quarters, places = np.unique(seconds // _QUARTER, return_inverse=True)
    offsets = [moment(quarter * _QUARTER, tz).utcoffset() for quarter in quarters.tolist()]
    return np.array([offset.total_seconds() for offset in offsets if offset is not None], np.int64)[places]
