"""Hold requests, and execute them after the program has given up on them. Runs on the backend's event loop."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.faults.held_requests import await_release, lose_client
from clickhouse_sim.sql.execute.request import Client
from clickhouse_sim.verify.history.conditions import BackendConditions
from clickhouse_sim.verify.history.schedule import Injection, delay_of
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.options import Options


@dataclass(slots=True)
class _Held:
    statement: Statement
    client: Client
    is_late: bool  # otherwise it is dropped
    is_queued: bool  # its query has ended, and its rows wait in the asynchronous insert queue
    is_entry: bool  # its query has ended, and its request to the coordinator is on its way
    last_overtaker: int | None
    is_released: bool = False
    polls: Counter[str] = field(default_factory=Counter)  # by text
    has_ended: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def is_running(self) -> bool:
        return not (self.is_queued or self.is_entry)

    @property
    def is_in_ddl_queue(self) -> bool:
        return self.is_late and self.statement.enters_ddl_queue


class LateRequests:
    """A request is released after its retry, after the program has waited for as long as an outage, or at the end.

    It is then executed before the program's next statement, so that the order is the same in every run.
    One with ON CLUSTER waits in the DDL queue, so only statements without that clause overtake it.
    """

    def __init__(self, conditions: BackendConditions, options: Options) -> None:
        self._conditions = conditions
        self._options = options
        self._is_over = False
        self._held: dict[Statement, _Held] = {}  # except for those that wait for the program's exit

    def add(self, statement: Statement, client: Client, cell: Injection) -> None:
        """Follow the program's reaction to a request that is about to be held."""
        if not cell.fault.waits_for_exit:
            is_executed = cell.fault.is_late and not self._conditions.late.drops_requests
            last_overtaker = self._conditions.late.ends_after.get(cell.place)
            is_entry = cell.fault.is_late_entry
            is_queued = cell.fault.ends_query and not is_entry
            self._held[statement] = _Held(statement, client, is_executed, is_queued, is_entry, last_overtaker)

    async def hold(
        self, statement: Statement, client: Client, cell: Injection, on_failure: Callable[[], None]
    ) -> bool:
        """Return False if the program waited for the request. Otherwise call `on_failure` when it has left."""
        fault = cell.fault
        if not await lose_client(fault, client, delay_of(fault, self._options), lambda: self._is_over):
            self._forget(statement)
            return False
        on_failure()
        held = self._held.get(statement)
        seconds = self._options.outage_seconds if held else math.inf
        late = replace(fault, is_late=True)  # one that is dropped also keeps its query id until then
        statement.is_dropped = True
        await await_release(late, client, lambda: self._is_over or bool(held and held.is_released), seconds)
        if held and not held.is_late:
            raise fault.raised()
        statement.is_dropped = False
        return True

    def on_server(self, server: str) -> list[Statement]:
        """Return those whose query is running there."""
        return [sent for sent, held in self._abandoned().items() if sent.replica == server and held.is_running]

    async def complete_running(self, statement: Statement) -> None:
        """Execute the running requests on the servers that a statement reaches."""
        for sent, held in self._abandoned().items():
            is_reached = sent.replica == statement.replica or statement.facts.is_on_cluster
            held.is_released |= is_reached and held.is_running
        await self.execute_released()

    async def starting(self, statement: Statement) -> None:
        """Execute the requests that are ahead of this one in the DDL queue, or that it cannot overtake otherwise."""
        ahead = [held for held in self._abandoned().values() if held.is_in_ddl_queue]
        due = ahead if statement.enters_ddl_queue else []
        due += [held for sent, held in self._held.items() if held.is_queued and _flushes(statement, sent)]
        if statement.kind & Kind.WRITE:  # an entry has its block numbers already, so it would not affect this one
            due += [held for held in self._abandoned().values() if held.is_entry]
        for held in due:
            held.is_released = True
        if due:
            await self.execute_released()

    async def survives(self, kill: Statement, server: str, query_id: str) -> bool:
        """Return True if KILL QUERY does not end this request, as after its last check for cancellation."""
        for statement in self.on_server(server):
            if statement.query_id != query_id:
                continue
            if kill.facts.kills_without_waiting or self._held[statement].is_in_ddl_queue:  # KILL removes no task
                return True
            if self._conditions.late.kills_requests:
                self._held[statement].is_released = True
                await self.execute_released()
                return True
        return False

    async def execute_released(self) -> None:
        for held in list(self._held.values()):
            if held.is_released:
                await held.has_ended.wait()

    def ended(self, statement: Statement) -> None:
        if statement in self._held:
            self._forget(statement)
            return
        for held in self._abandoned().values():
            first, is_look = held.statement, statement.facts.lists_queries
            first.is_noticed |= any(
                (is_look, statement.refusal, statement.facts.kills_without_waiting, statement.read_logs)
            )
            is_probe = first.has_rows and not (statement.has_rows or statement.error)
            if statement.shape == first.shape and not (statement.refusal or is_probe):
                held.is_released |= statement.usual_number in (0, first.usual_number)  # else it is another batch
                continue
            # Another thread may poll for something else.
            if is_look or statement.refusal or not self._conditions.statements.is_concurrent:
                held.polls[statement.sql] += 1
                held.is_released |= held.polls[statement.sql] >= self._options.outage_attempts
            if held.is_late and not (is_look or statement.refusal):
                first.overtakers.append(statement.shape)
                held.is_released |= len(first.overtakers) == held.last_overtaker

    def _abandoned(self) -> dict[Statement, _Held]:
        return {sent: held for sent, held in self._held.items() if sent.error or held.client.has_left()}

    def _forget(self, statement: Statement) -> None:
        if held := self._held.pop(statement, None):
            held.has_ended.set()

    def release(self) -> None:
        for held in self._held.values():
            held.is_released = True

    def end(self) -> None:
        self._is_over = True


def _flushes(statement: Statement, insert: Statement) -> bool:
    """Return True for a SYSTEM FLUSH ASYNC INSERT QUEUE that covers the insert's server and table."""
    facts = statement.facts
    if "FLUSH_ASYNC_INSERT_QUEUE" not in facts.actions:
        return False
    named = set(map(".".join, facts.tables))
    is_reached = insert.replica == statement.replica or facts.is_on_cluster
    return is_reached and (not named or any(attempt.table in named for attempt in insert.attempts))
