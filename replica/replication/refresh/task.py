"""Schedule and run the refreshes of one materialized view on this server.

As in ClickHouse, nothing here is stored, so a view refreshes at once after a restart or ATTACH.

ClickHouse: RefreshTask.cpp, without coordination; RefreshSchedule.cpp, CalendarTimeInterval.cpp.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from enum import StrEnum

import numpy as np

from replica.api.commands import CreateRefreshableView, Interval, Refresh, ViewAction
from replica.api.errors import ClickHouseError, QueryWasCancelled, RefreshFailed, TableIsDropped, as_clickhouse_error
from replica.storage.runtime.environment import Environment, drawn_factor

_LONGEST_SLEEP_SECONDS = 60.0  # the wall clock may jump

_DAY = 86_400
_A_MONDAY = -3 * _DAY  # periods are aligned to it, so that weeks begin on Mondays


class Status(StrEnum):
    DISABLED = "Disabled"
    SCHEDULING = "Scheduling"
    SCHEDULED = "Scheduled"
    WAITING = "WaitingForDependencies"
    MISSING = "MissingDependencies"
    RUNNING = "Running"


class RefreshTask:
    """`find` returns the task of another view. `failure` is that of the last attempt."""

    def __init__(
        self,
        view: CreateRefreshableView,
        environment: Environment,
        find: Callable[[tuple[str, str]], RefreshTask | None],
    ) -> None:
        self.view = view
        self.status = Status.SCHEDULING
        self.next_time: float | None = None
        self.last_attempt_time: float | None = None
        self.last_success: tuple[float, float] | None = None  # its start and duration
        self.failure = ""
        self.failures = 0  # of the current slot
        self.read = self.written = (0, 0)  # rows and bytes
        self._clock, self._chance = environment.clock, environment.chance
        self._find = find
        self._last_slot = int(self._clock.now()) if view.empty else 0
        self._randomness = self._draw()
        self._is_stopped = self._is_requested = self._is_interrupted = self._is_gone = False
        self._changed, self._settled = asyncio.Event(), asyncio.Event()

    @property
    def slot(self) -> int:
        """The first slot that is not completed."""
        return next_slot(self.view.refresh, self._last_slot)

    async def run(self, refresh: Callable[[RefreshTask], Awaitable[None]], completed: Callable[[], None]) -> None:
        """Call `refresh` whenever it is due, and then `completed`, until `end`."""
        while not self._is_gone:
            self._changed.clear()
            self.status = self._decide()
            if self.status is Status.RUNNING:
                await self._attempt(refresh)
                if not self._is_requested:
                    self._settle()  # also if the next refresh is due already
                completed()
                continue
            self._settle()
            delay = None
            if self.status is Status.SCHEDULED and self.next_time is not None:
                delay = min(max(self.next_time - self._clock.now(), 0.001), _LONGEST_SLEEP_SECONDS)
            with suppress(TimeoutError):
                async with asyncio.timeout(delay):
                    await self._changed.wait()
        self._settle()

    def wake(self) -> None:
        """Decide again, because the definition or a dependency may have changed."""
        if self.status is not Status.RUNNING:
            status = self._decide()
            self.status = Status.SCHEDULING if status is Status.RUNNING else status
        self._changed.set()

    def end(self) -> None:
        self._is_gone = self._is_interrupted = True
        self.wake()

    def control(self, action: ViewAction) -> None:
        self._is_requested |= action is ViewAction.REFRESH
        self._is_interrupted |= action in (ViewAction.STOP, ViewAction.CANCEL)
        if action in (ViewAction.STOP, ViewAction.PAUSE, ViewAction.START):
            self._is_stopped = action is not ViewAction.START
        self.wake()

    def check_interrupted(self) -> None:
        if self._is_interrupted:
            raise QueryWasCancelled("cancelled")

    async def wait(self) -> None:
        """Wait for a refresh that is running, due or requested. Raises RefreshFailed if the last attempt failed."""
        if self.status in (Status.RUNNING, Status.SCHEDULING):
            await self._settled.wait()
        if self._is_gone:
            raise TableIsDropped(f"View {self.view.database}.{self.view.table} was dropped or detached")
        if self.failure:
            raise RefreshFailed(f"Refresh failed: {self.failure}")

    def _settle(self) -> None:
        self._settled.set()
        self._settled = asyncio.Event()

    def _decide(self) -> Status:
        refresh = self.view.refresh
        if self._is_stopped:
            return Status.DISABLED
        if self._is_requested:
            return Status.RUNNING
        if self.failures and self.last_attempt_time is not None:
            self.next_time = self.last_attempt_time + _backoff_seconds(refresh, self.failures)
        else:
            self.next_time = self.slot + self._randomness * _spread_seconds(refresh)
        if self._clock.now() < self.next_time:
            return Status.SCHEDULED
        slots = [other.slot for other in map(self._find, refresh.depends_on) if other is not None]
        if len(slots) == len(refresh.depends_on) and all(each > self.slot for each in slots):
            return Status.RUNNING
        self.next_time = None
        return Status.WAITING if len(slots) == len(refresh.depends_on) else Status.MISSING

    async def _attempt(self, refresh: Callable[[RefreshTask], Awaitable[None]]) -> None:
        requested, self._is_requested, self._is_interrupted = self._is_requested, False, False
        started = self.last_attempt_time = self._clock.now()
        self.read = self.written = (0, 0)
        failure = ""
        try:
            await asyncio.sleep(0)  # endless retries of an immediate failure must not block the server
            await refresh(self)
        except (ClickHouseError, OSError) as problem:
            failure = "cancelled" if self._is_interrupted else _described(problem)
        except Exception as problem:  # a bug must not stop the server
            message = f"{self.view.database}.{self.view.table}: its refresh failed"
            asyncio.get_running_loop().call_exception_handler({"message": message, "exception": problem})
            failure = _described(problem)
        ended = self.last_attempt_time = self._clock.now()
        self.failure = failure
        if failure:
            self.failures += not requested
        else:
            self.last_success = started, ended - started
        if not failure or 0 <= self.view.refresh.refresh_retries < self.failures:
            times = (int(ended if failure else started), int(ended))
            slot = completed_slot(self.view.refresh, self._last_slot, *times, requested=requested)
            self._last_slot, self.failures, self._randomness = slot, 0, self._draw()

    def _draw(self) -> float:
        return drawn_factor(self._chance, "spread of a refresh", -0.5, 0.5)


def _described(problem: Exception) -> str:
    error = as_clickhouse_error(problem)
    return f"Code: {error.code}. {error.message} ({error.name})"


# --- time slots, in Unix seconds and UTC ---------------------------------------------------------------------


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


def _spread_seconds(refresh: Refresh) -> int:
    """Return the width of the window, centered on a slot, in which its refresh starts."""
    years, months = divmod(refresh.spread.months, 12)
    return (years * 365 + months * 28) * _DAY + refresh.spread.seconds


def _backoff_seconds(refresh: Refresh, failures: int) -> float:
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
