"""A follower of the in-process service, which serves one client's reads from a tree that lags behind.

As in ZooKeeper, the client sees transactions and watch events in order, and its own write or `sync` brings the
follower up to date.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context
from functools import partial

from coordinator.core.processor import Processor, Transaction
from coordinator.core.tree import Change
from coordinator.core.watches import Notification


class Follower:
    """Applies the leader's transactions `lag_seconds` late. `processor` answers reads and keeps their watches."""

    def __init__(self, leader: Processor, notify: Callable[[Sequence[Notification]], None], context: Context) -> None:
        self.lag_seconds = 0.0
        self.processor = Processor(tick_ms=1, first_zxid=leader.zxid)
        self.processor.tree = leader.tree.copy()
        self.processor.sessions = leader.sessions  # only the leader expires sessions
        self._notify = notify
        self._context = context
        self._backlog: deque[tuple[asyncio.TimerHandle, Callable[[], None]]] = deque()

    def replicate(self, transaction: Transaction) -> None:
        self._delay(partial(self._apply, transaction))

    def forward(self, notification: Notification) -> None:
        """Deliver the event of a watch that was set on the leader, once its transaction is applied here."""
        self._delay(partial(self._notify, [notification]))

    def catch_up(self) -> None:
        while self._backlog:
            self._run_oldest()

    def _delay(self, step: Callable[[], None]) -> None:
        if not self.lag_seconds:
            step()
            return

        def due() -> None:
            while not timer.cancelled():  # timers of the same instant may fire in any order
                self._run_oldest()

        timer = asyncio.get_running_loop().call_later(self.lag_seconds, due, context=self._context)
        self._backlog.append((timer, step))

    def _run_oldest(self) -> None:
        timer, step = self._backlog.popleft()
        timer.cancel()
        step()

    def _apply(self, transaction: Transaction) -> None:
        changes = [change for change in transaction.changes if isinstance(change, Change)]
        for change in changes:
            self.processor.tree.apply(change, transaction.zxid, transaction.time_ms)
        self.processor.zxid = transaction.zxid
        self._notify(self.processor.watches.fire(changes))
