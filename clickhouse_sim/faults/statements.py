"""The faults that depend on a statement's text or client."""

from __future__ import annotations

import threading
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any

from clickhouse_sim.faults.catalog import Fault, Kind
from clickhouse_sim.faults.held_requests import await_release, lose_client
from clickhouse_sim.faults.injector import Injector, fires_at_statements
from clickhouse_sim.sql.execute.dispatch import is_read_only
from clickhouse_sim.sql.execute.request import StatementObserver
from clickhouse_sim.sql.servers import Servers
from clickhouse_sim.sql.session.session import ContextChange
from clickhouse_sim.sql.statements.insert.insert import InsertStatement
from clickhouse_sim.sql.statements.parse import Parsed
from clickhouse_sim.sql.text.lexer import tokens
from replica.api.commands import ArmFault

_CALL_SECONDS = 7200.0
_LATE_STATEMENT_SECONDS = 60.0
_KINDS = {
    **dict.fromkeys(("SYSTEM", "KILL"), Kind.SYSTEM),
    **dict.fromkeys(("ALTER", "DELETE", "UPDATE", "TRUNCATE", "OPTIMIZE"), Kind.CHANGE),
}


def kind_of(statement: Parsed) -> Kind:
    if any(isinstance(step, InsertStatement) for step in statement.steps):
        return Kind.INSERT
    if statement.steps and is_read_only(statement):
        return Kind.SESSION if all(isinstance(step, ContextChange) for step in statement.steps) else Kind.READ
    return _KINDS.get(next((token[0].upper() for token in tokens(statement.sql)), ""), Kind.DDL)


class StatementFaults:
    """Fires the faults of one server's injector. `late` are the statements that wait for their retry."""

    def __init__(self, injector: Injector, on_loop: Callable[[Coroutine[Any, Any, None], float], None]) -> None:
        self.injector = injector
        self.on_loop = on_loop
        self.late: list[_Observer] = []

    @contextmanager
    def observer(self) -> Iterator[StatementObserver]:
        observer = _Observer(self)
        try:
            yield observer
        finally:
            if observer in self.late:
                self.late.remove(observer)
            observer.has_ended.set()


class _Observer(StatementObserver):
    def __init__(self, server: StatementFaults) -> None:
        self._server = server
        self.is_retried = False
        self.has_ended = threading.Event()

    def parsed(self, statement: Parsed, servers: Servers) -> Servers:
        self.statement = statement
        return servers

    def started(self) -> None:
        self._reach(self._is_due_before)

    def sending(self, table: str) -> None:
        def is_due(fault: Fault, command: ArmFault) -> bool:
            if fault.is_late_entry or not fault.is_held:
                return False
            return command.table in ("", table) and _has_text(self.statement, command.statement)

        self._reach(is_due, table)

    def executed(self) -> None:
        """A retry responds after the request that it overtook has ended, so that a test can then read the table."""
        if self not in self._server.late:
            for first in list(self._server.late):
                if first.statement.sql == self.statement.sql:
                    first.is_retried = True
                    first.has_ended.wait(_LATE_STATEMENT_SECONDS)
        self._reach(
            lambda fault, command: not (fault.is_before or fault.is_in_result) and self._is_named(fault, command)
        )

    def sending_result(self) -> None:
        self._reach(lambda fault, command: fault.is_in_result and self._is_named(fault, command))

    def streaming(self) -> None:
        self._reach(lambda fault, command: fault.needs_sent_status and self._is_named(fault, command, is_sent=True))

    def _is_due_before(self, fault: Fault, command: ArmFault) -> bool:
        if fault.is_held and kind_of(self.statement) is Kind.INSERT:
            return False  # its rows must arrive before the client leaves
        return fault.is_before and self._is_named(fault, command)

    def _is_named(self, fault: Fault, command: ArmFault, *, is_sent: bool = False) -> bool:
        """`is_sent` means that the client has received HTTP status 200."""
        if not (fires_at_statements(fault, command) and _has_text(self.statement, command.statement)):
            return False
        if fault.needs_sent_status and not (is_sent or self.client.sends_status_early):
            return False
        kind = kind_of(self.statement)
        return kind in fault.statements or (kind is Kind.INSERT and fault.point is not None)

    def _reach(self, is_due: Callable[[Fault, ArmFault], bool], table: str = "") -> None:
        if self._server.injector.awaits_statement:
            self._server.on_loop(self._fire(is_due, table), _CALL_SECONDS)

    async def _fire(self, is_due: Callable[[Fault, ArmFault], bool], table: str) -> None:
        injector = self._server.injector
        if not (due := injector.take(is_due, table)):
            return
        fault, seconds = due
        if not fault.is_held:
            await injector.fire(fault, table, seconds)
            return
        self._server.late.append(self)  # now, since the retry may arrive as soon as the client has left
        if await lose_client(fault, self.client, seconds):
            await await_release(fault, self.client, lambda: self.is_retried, seconds)


def _has_text(statement: Parsed, text: str) -> bool:
    return " ".join(text.casefold().split()) in " ".join(statement.sql.casefold().split())
