"""Let a task on any server find the program's statement and inserts that it works for."""

from __future__ import annotations

from collections.abc import Coroutine, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, TypeVar

from clickhouse_sim.endpoints.servers import LocalReplica, OnLoop
from clickhouse_sim.sql.servers import Member, Replica, Servers
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.statements import Statement
from replica.api.fault_points import ConnectionDropped

T = TypeVar("T")

STATEMENT: ContextVar[Statement | None] = ContextVar("statement", default=None)
ATTEMPTS: ContextVar[Sequence[Attempt]] = ContextVar("attempts", default=())
IS_SENDING: ContextVar[bool] = ContextVar("is_sending", default=False)  # from a send queue
IS_READING: ContextVar[bool] = ContextVar("is_reading", default=False)


def current_origins() -> list[Attempt]:
    """Return the program's inserts that the current task works for."""
    return list(dict.fromkeys(one for each in ATTEMPTS.get() for one in each.origins or [each] if one.statement))


def current_statement() -> Statement | None:
    """Return the running statement that this task works for, or None.

    A background task inherits the statement that created its table, but outlives it, so an ended one does not count.
    """
    statement = STATEMENT.get()
    return statement if statement and statement.ended is None else None


@dataclass(frozen=True, slots=True)
class StatementServers:
    """Makes the statement known to the tasks that serve its requests. See `Servers`."""

    servers: Servers
    statement: Statement

    def local(self) -> Member:
        return self.servers.local()

    def members(self) -> Sequence[Member]:
        return self.servers.members()

    @contextmanager
    def connect(self, member: Member) -> Iterator[Replica]:
        self.statement.servers.add(member.name)
        with self.servers.connect(member) as replica:
            assert isinstance(replica, LocalReplica)
            yield replace(replica, on_loop=partial(_on_loop_for, self.statement, replica.on_loop))


def _on_loop_for(statement: Statement, on_loop: OnLoop, work: Coroutine[Any, Any, T], seconds: float) -> T:
    async def within() -> T:
        STATEMENT.set(statement)
        return await work

    try:
        return on_loop(within(), seconds)
    except ConnectionDropped:
        if not getattr(work, "cr_suspended", False):
            work.close()  # the replica was killed before it could start
        raise
