"""What the faults need from the code that runs the program: to kill it, to start a second copy, or to insert rows."""

from __future__ import annotations

from typing import Protocol

from clickhouse_sim.verify.history.live_rows import LiveRows
from clickhouse_sim.verify.history.schedule import Injection
from clickhouse_sim.verify.history.statements import Statement


class Copy(Protocol):
    """A second copy of the program."""

    def is_running(self) -> bool: ...

    def has_worked(self) -> bool:
        """Return True if its processes have used a core since the last call."""

    def has_address(self, address: object) -> bool:
        """Return True if one of its connections has this local address."""


class Listener(Protocol):
    """A backend calls these from another thread, while the program waits for the statement."""

    def on_write(self, statement: Statement) -> None:
        """An insert, a change or DDL has arrived."""

    def on_fault(self, injection: Injection) -> None:
        """The fault is about to take effect."""

    def insert(self, live: LiveRows, server: int) -> str:
        """Send the rows to the server with this index, as another client. Return the error, or an empty string."""

    @property
    def second_copy(self) -> Copy:
        """It starts in `on_fault`."""
