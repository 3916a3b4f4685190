"""Stop a running statement from another thread."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager

from replica.api.errors import QueryWasCancelled
from replica.definition.sql_engine.connection import ChildConnection
from replica.definition.sql_engine.engine import ENGINE
from replica.definition.sql_engine.port import Connection
from replica.definition.sql_engine.process import EngineProcess


class Cancellation:
    """Interrupts a SELECT, and ends an INSERT before its next block. A command that was sent still completes."""

    def __init__(self) -> None:
        self._cancelled = False
        self._connections: list[Connection] = []

    def cancel(self) -> None:
        self._cancelled = True
        for connection in list(self._connections):
            connection.cancel()

    @property
    def is_cancelled(self) -> bool:
        return self._cancelled

    def check(self) -> None:
        if self._cancelled:
            raise QueryWasCancelled("Query was cancelled")

    @contextmanager
    def connect(self, engine: EngineProcess | None = None, preamble: str = "") -> Iterator[Connection]:
        """Open a connection that `cancel` interrupts. See `ChildConnection`."""
        with closing(ChildConnection(engine or ENGINE.start(), preamble)) as connection:
            self._connections.append(connection)
            try:
                self.check()
                yield connection
            finally:
                self._connections.remove(connection)
