"""The requests that are executed after the program has given up on them. Runs on the cluster's event loop."""

from __future__ import annotations

import asyncio
import math
import re
from collections.abc import Callable
from dataclasses import replace

from clickhouse_sim.faults.catalog import Fault
from clickhouse_sim.faults.held_requests import await_release, lose_client
from clickhouse_sim.sql.request import Client
from clickhouse_sim.verify.history.schedule import Conditions
from clickhouse_sim.verify.history.statements import Statement

_LOOKS_FOR_QUERIES = re.compile(r"\bprocess(es|list)\b", re.IGNORECASE)


class LateRequests:
    """A request is released when its retry has ended, when the program has looked for it, or when the run ends.

    It is then executed before the program's next statement, so that the order is the same in every run.
    """

    def __init__(self, conditions: Conditions, delay: float, longest_hold: float) -> None:
        self._conditions = conditions
        self._delay = delay
        self._longest_hold = longest_hold
        self._is_over = False
        self._held: dict[Statement, asyncio.Event] = {}  # each is set when its statement has ended
        self._awaiting_retry: set[Statement] = set()
        self._released: set[Statement] = set()

    async def hold(self, statement: Statement, client: Client, fault: Fault, on_failure: Callable[[], None]) -> bool:
        """Return False if the program waited for the request. Otherwise call `on_failure` when it has left."""
        if not await lose_client(fault, client, self._delay, lambda: self._is_over):
            return False
        on_failure()
        self._held[statement] = asyncio.Event()
        if not fault.waits_for_exit:
            self._awaiting_retry.add(statement)
        seconds = math.inf if fault.waits_for_exit else self._longest_hold
        held = replace(fault, is_late=True)  # one that is dropped also keeps its query id until then
        await await_release(held, client, lambda: self._is_over or statement in self._released, seconds)
        if not fault.is_late:
            raise fault.raised()
        return True

    async def execute_released(self) -> None:
        for statement in list(self._released):
            await self._held[statement].wait()

    def ended(self, statement: Statement) -> None:
        if has_ended := self._held.get(statement):
            has_ended.set()
            self._awaiting_retry.discard(statement)
            self._released.discard(statement)
            return
        for first in self._awaiting_retry:
            if first.shape == statement.shape and self._precedes_retry(statement, first):
                first.is_overtaken = True
            elif first.shape == statement.shape or _LOOKS_FOR_QUERIES.search(statement.sql):
                self._released.add(first)

    def _precedes_retry(self, statement: Statement, held: Statement) -> bool:
        """Return True for an earlier batch of a program that has started over, or for that of another thread."""
        if self._conditions.releases_early or statement.usual_number in (0, held.usual_number):
            return False
        return self._conditions.is_concurrent or statement.usual_number < held.usual_number

    def release(self) -> None:
        self._released |= self._awaiting_retry

    def end(self) -> None:
        self._is_over = True
