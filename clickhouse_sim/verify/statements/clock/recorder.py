"""Give each write of a run without faults its `Scope`."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterable

from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.verify.history.scope import Scope
from clickhouse_sim.verify.history.statements import Statement


class ScopeRecorder:
    """Reads the definitions again only after a statement that may have changed them. Any thread may call it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._changes: list[Statement] = []  # those that `_definitions` may not reflect
        self._definitions: dict[str, tuple[str, ...]] = {}  # by server

    def record(self, write: Statement, head: str, context: Context, read: Callable[[], Iterable[str]]) -> None:
        """Call before the write runs. `read` returns the definitions, those of its own server first."""
        definitions: tuple[str, ...] = ()
        with self._lock:
            if write.is_insert or "Create" in write.facts.actions:
                if self._changes:
                    self._changes = [change for change in self._changes if change.ended is None]
                    self._definitions.clear()
                if write.replica not in self._definitions:
                    self._definitions[write.replica] = tuple(map(sys.intern, dict.fromkeys(read())))
                definitions = self._definitions[write.replica]
            if not write.is_insert:
                self._changes.append(write)
        write.scope = Scope(context.database, context.parameters, definitions)
        write.scope.read_values(head)
