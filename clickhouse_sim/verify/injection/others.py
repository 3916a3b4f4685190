"""Let another client act between two statements of the program: the faults `live-insert` and `second-copy`.

The program's next statement waits meanwhile, before the server has read it. Runs on the backend's event loop.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Sequence

from clickhouse_sim.faults.catalog import Effect, Kind
from clickhouse_sim.sql.execute.request import Client
from clickhouse_sim.verify.history.conditions import BackendConditions
from clickhouse_sim.verify.history.schedule import Injection
from clickhouse_sim.verify.history.statements import History, Hit, Sender, Statement
from clickhouse_sim.verify.injection.balancer import Balancer
from clickhouse_sim.verify.injection.lag import BLOCKED_SECONDS, LagPolicy
from clickhouse_sim.verify.injection.listener import Listener
from coordinator.primitives.shielded import shielded
from replica.api.errors import QueryWasCancelled

_POLL_SECONDS = 0.05
_IDLE_SECONDS = 1.5  # longer than the usual pause between two attempts to take a lock
_POLLS = 4  # of one statement; a handshake may repeat one, but not so often
_LONGEST_HOLD_SECONDS = 25.0  # below the usual timeout of a client


class OtherClient:
    """Does nothing, as in a run with neither fault. A backend reports each statement of any client."""

    holds_insert = False  # a live insert that starts now must wait in `opened`

    async def arriving(self, sql: str, client: Client) -> Sender:
        """Call before a statement is recorded. Return its sender, once it may continue."""
        return Sender.PROGRAM

    def received(self, statement: Statement) -> None:
        """Call after it is recorded."""

    async def starting(self, statement: Statement) -> None:
        """Call before it is executed."""

    async def opened(self) -> None:
        """Call when the live insert has found its tables and views, to hold it there. Raises QueryWasCancelled."""

    async def land(self) -> None:
        """Finish an insert that is in flight. Call for a command that would wait for it."""

    async def kill(self, statement: Statement, query_id: str) -> bool:
        """Call when KILL QUERY has found a query. Return True if that is the live insert, and deal with it."""
        return False

    async def finish(self) -> None:
        """Call after the program has ended."""


def other_client(
    conditions: BackendConditions, history: History, balancer: Balancer, policy: LagPolicy, listener: Listener
) -> OtherClient:
    if not (cell := conditions.other_client):
        return OtherClient()
    if cell.fault.effect is Effect.SECOND_COPY:
        return _SecondCopy(cell, conditions, history, listener)
    return _LiveWriter(cell, conditions, history, listener, balancer, policy)


class _AtPlace(OtherClient):
    """Finds the statement of the cell by counting those of its shape."""

    def __init__(self, cell: Injection, conditions: BackendConditions, history: History, listener: Listener) -> None:
        self._cell = cell
        self._conditions = conditions
        self._history = history
        self._listener = listener
        self._occurrences = 0
        self._place: Statement | None = None
        self._has_fired = False

    def received(self, statement: Statement) -> None:
        if statement.shape == self._cell.shape and not statement.is_of_other_client:
            self._occurrences += 1
            if self._occurrences == self._cell.occurrence:
                self._place = statement

    def _fire(self) -> None:
        self._has_fired = True
        if self._place:
            self._history.hits.append(Hit(self._cell, self._place, None, len(self._history.attempts), ""))
            self._listener.on_fault(self._cell)


class _LiveWriter(_AtPlace):
    """Inserts the live rows once. Without a statement in its cell, it does so before or after the whole program.

    An insert in flight stays open until its last statement has ended, or until the program waits for it or kills it.
    Sleeping is not waiting. An insert that has failed is sent again before the program's next statement.
    """

    def __init__(
        self,
        cell: Injection,
        conditions: BackendConditions,
        history: History,
        listener: Listener,
        balancer: Balancer,
        policy: LagPolicy,
    ) -> None:
        super().__init__(cell, conditions, history, listener)
        self._balancer = balancer
        self._policy = policy
        self._rows = conditions.others.live[cell.table].only(conditions.others.live_row)
        self._response: asyncio.Future[str] | None = None
        self._is_held, self._may_commit = asyncio.Event(), asyncio.Event()
        self._is_killed = False

    async def arriving(self, sql: str, client: Client) -> Sender:
        if sql == self._rows.statement:
            return Sender.WRITER
        if not self._stays_open():
            await self._continue(is_due=bool(self._place) or self._conditions.others.inserts_first)
        return Sender.PROGRAM

    def _stays_open(self) -> bool:
        """Return True if the insert is in flight, and the statement that it commits after is yet to arrive."""
        if not (self._response and not self._response.done() and self._conditions.others.commits_after):
            return False
        shape, occurrence = self._conditions.others.commits_after
        return sum(statement.shape == shape for statement in self._history.statements) < occurrence

    async def starting(self, statement: Statement) -> None:
        """Begin an insert that is to be in flight during this statement, or commit one that the program awaits.

        A backend that cannot hold the insert finishes it first. That is the same unless the statement reads.
        """
        if statement is self._place and self._conditions.others.in_flight:
            self._fire()
            self.holds_insert = True
            response = self._send()
            response.add_done_callback(lambda _: self._is_held.set())
            await self._is_held.wait()
        elif self._place and self._response and _awaits_queries(self._history.statements[self._place.number :]):
            await self.land()

    async def opened(self) -> None:
        self._is_held.set()
        await self._may_commit.wait()
        if self._is_killed:
            raise QueryWasCancelled("Query was cancelled")

    async def kill(self, statement: Statement, query_id: str) -> bool:
        """Apply the program's KILL QUERY to the live insert. Return False if it is for another query.

        Without SYNC, the insert survives, as one does that is past its last check for cancellation.
        """
        inserts = (sent for sent in self._history.statements if sent.sender is Sender.WRITER and sent.ended is None)
        if all(insert.query_id != query_id for insert in inserts):
            return False
        if not statement.facts.kills_without_waiting:
            self._is_killed = not self._conditions.late.kills_requests
            await self.land()
            self._is_killed = False
            self._history.live_error = self._history.live_error or "Query was cancelled after its commit"
        return True

    async def land(self) -> None:
        if response := self._response:
            self.holds_insert = False
            self._may_commit.set()
            self._history.live_error = await shielded(response)
            self._response = None

    async def finish(self) -> None:
        await self._continue(is_due=bool(self._place) or not self._cell.statement)

    async def _continue(self, *, is_due: bool) -> None:
        """Finish the insert in flight, and send one that is due or that was refused."""
        await self.land()
        if is_due and not self._has_fired:
            self._fire()
        elif not self._history.live_error:
            return
        self._send()
        await self.land()

    def _send(self) -> asyncio.Future[str]:
        topology = self._balancer.topology
        server = self._place.replica if self._place else self._balancer.primary
        if self._conditions.others.on_other_replica:
            replicas = next(shard.replicas for shard in topology.shards if server in shard.replicas)
            server = replicas[replicas.index(server) - 1]  # the load balancer would reach that one last
            self._policy.begin()
        number = topology.servers.index(server)
        self._response = asyncio.get_running_loop().run_in_executor(None, self._listener.insert, self._rows, number)
        return self._response


class _SecondCopy(_AtPlace):
    _is_holding = False

    async def arriving(self, sql: str, client: Client) -> Sender:
        if self._has_fired:
            is_alone = self._is_holding and not self._conditions.statements.is_concurrent
            is_second = is_alone or self._listener.second_copy.has_address(client.address)
            return Sender.SECOND_COPY if is_second else Sender.FIRST_COPY
        if self._place:
            self._is_holding = True
            self._fire()
            await self._await_end_or_wait()
            self._is_holding = False
        return Sender.FIRST_COPY

    async def _await_end_or_wait(self) -> None:
        """Return when the second copy has ended, or seems to wait for the first.

        It waits if it polls, or if neither it nor a server has worked for a while.
        """
        copy, statements = self._listener.second_copy, self._history.statements
        earlier = len(statements)
        started = active_at = time.monotonic()
        while copy.is_running() and not _polls(sent := statements[earlier:]):
            now = time.monotonic()
            is_served = any(each.ended is None and now - each.started < BLOCKED_SECONDS for each in sent)
            if copy.has_worked() or is_served:
                active_at = now
            active_at = max([active_at, *(each.ended or 0.0 for each in sent)])
            if now - active_at > _IDLE_SECONDS or now - started > _LONGEST_HOLD_SECONDS:
                return
            await asyncio.sleep(_POLL_SECONDS)


def _awaits_queries(statements: Sequence[Statement]) -> bool:
    """Return True if the last statement continues a wait for running queries.

    The program has then seen the open insert once. It polls without a write in between, or has failed and restarted.
    """
    last, has_written = statements[-1], False
    for earlier in reversed(statements[:-1]):
        if earlier.facts.lists_queries or earlier.facts.kills_without_waiting:
            if earlier.start < last.start or earlier.refusal or (earlier.shape == last.shape and not has_written):
                return True
        elif earlier.kind & Kind.WRITE:
            has_written = True
    return False


def _polls(statements: Sequence[Statement]) -> bool:
    """Return True if they repeat a refused statement, or a read of rows without a write in between."""
    refused = Counter(statement.shape for statement in statements if statement.refusal)
    reads: Counter[str] = Counter()
    for statement in statements:
        if statement.is_read:
            reads[statement.sql] += statement.sees_data
        elif statement.ended and not statement.error:
            reads.clear()
    return max([0, *refused.values(), *reads.values()]) >= _POLLS
