"""The engine of this process, started on first use and again after it dies.

Only the mirror, a cache, outlives a connection, so all servers of a simulation can share it. There is no unconfined
in-process variant that untrusted SQL could reach by mistake.
"""

from __future__ import annotations

import atexit
import os
import threading
from contextlib import AbstractContextManager, closing

from coordinator.primitives.brief import before_waiting
from replica.api.errors import Aborted, full_tmpdir, is_disk_full
from replica.definition.sql_engine.configuration import WITH_TABLES
from replica.definition.sql_engine.connection import ChildConnection
from replica.definition.sql_engine.port import Connection, Limits
from replica.definition.sql_engine.process import EngineProcess


class SqlEngine:
    """Thread-safe. A change of `limits` takes effect at the next start."""

    def __init__(self, limits: Limits | None = None) -> None:
        self.limits = limits or Limits()
        self.process: EngineProcess | None = None
        self._lock = threading.Lock()

    def start(self) -> EngineProcess:
        """Start the process unless it runs, without waiting until it is ready. Raises ClickHouseError."""
        before_waiting()
        with self._lock:
            if self.process is None or not self.process.is_running:
                self.stop()
                try:
                    self.process = EngineProcess(self.limits)
                except OSError as problem:
                    if is_disk_full(problem):
                        raise full_tmpdir("The SQL engine") from None
                    raise Aborted(f"The SQL engine cannot start: {problem}. Check that TMPDIR is writable") from None
            return self.process

    def connect(self) -> AbstractContextManager[Connection]:
        """Open a session that can use permanent tables."""
        return closing(ChildConnection(self.start(), WITH_TABLES))

    def fault(self) -> str:
        """Return why queries cannot run and what to do about it, or "" if nothing is known. Takes up to a second."""
        if (process := self.process) is None:
            return ""
        if process.is_running and process.is_frozen():
            return (
                f"The SQL engine (pid {process.pid}) is frozen, for example by SIGSTOP. Replace it with "
                f"`kill -9 {process.pid}`; otherwise the next query fails and replaces it"
            )
        return full_tmpdir("The SQL engine").message if process.is_disk_full else ""

    def stop(self) -> None:
        process, self.process = self.process, None
        if process is not None:
            process.stop()

    def leave_to_parent(self) -> None:
        """Call in the child of a fork."""
        if self.process is not None:
            self.process.close_descriptors()
        self.process, self._lock = None, threading.Lock()


ENGINE = SqlEngine()
atexit.register(ENGINE.stop)
os.register_at_fork(after_in_child=ENGINE.leave_to_parent)


def connect() -> AbstractContextManager[Connection]:
    """Open a session, whose settings and temporary tables end with the `with` block. It sees no other tables."""
    return closing(ChildConnection(ENGINE.start()))
