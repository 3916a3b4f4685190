"""Pooled PostgreSQL connections with the session settings that the partition log relies on."""

from __future__ import annotations

import os
import threading
import time
import weakref
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict
from psycopg_pool import ConnectionPool, PoolTimeout

from clickhouse_sim.ingest.partition_log.errors import StorageUnavailable
from clickhouse_sim.ingest.partition_log.postgres_schema import SCHEMA, Connection, prepare_schema
from clickhouse_sim.ingest.partition_log.storage import LOCK_WAIT_SECONDS

POOL_SIZE = 8
IDLE_TRANSACTION_SECONDS = 15.0
"""PostgreSQL disconnects a writer that pauses this long inside a transaction, which releases its locks.
Shorter than LOCK_WAIT_SECONDS, so that requests waiting for those locks succeed."""
CONNECT_SECONDS = 10
"""The default `connect_timeout`. psycopg's own, 130 s, is longer than a client waits for its response."""

_POOL_WAIT_SECONDS = 1.0
# Only remote_apply waits for more than `on`. The other values can lose a commit in a crash or a failover.
_DURABLE_COMMITS = """SELECT set_config('synchronous_commit',
    CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, false)"""


class Connections:
    """Up to POOL_SIZE connections, opened on demand. Thread-safe. Raises psycopg.Error and StorageUnsuitable."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._options: dict[str, Any] = {"autocommit": True, "client_encoding": "utf8"}
        if "connect_timeout" not in conninfo_to_dict(address) and "PGCONNECT_TIMEOUT" not in os.environ:
            self._options["connect_timeout"] = CONNECT_SECONDS
        self._probe()
        # Callers queue here, so a timeout of the pool itself always means that it has trouble connecting.
        self._slots = threading.Semaphore(POOL_SIZE)
        self._pool: ConnectionPool[Connection] = ConnectionPool(
            address,
            kwargs=self._options,
            configure=_configure,
            min_size=0,
            max_size=POOL_SIZE,
            reconnect_timeout=_POOL_WAIT_SECONDS,
            open=True,
        )
        # An unclosed pool would delay the exit of the interpreter.
        self.close = weakref.finalize(self, self._pool.close)

    @contextmanager
    def borrow(self) -> Iterator[Connection]:
        """Lend a connection in autocommit mode."""
        if self._pool.closed:
            raise StorageUnavailable("The partition log is closed.")
        if not self._slots.acquire(timeout=LOCK_WAIT_SECONDS):
            raise StorageUnavailable(f"All {POOL_SIZE} connections to PostgreSQL are busy. Retry the request.")
        with ExitStack() as stack:
            stack.callback(self._slots.release)
            connection = self._get()
            stack.callback(self._put, connection)
            yield connection

    def rows(self, statement: str, parameters: Sequence[object]) -> list[tuple[Any, ...]]:
        """Run one statement in a transaction of its own."""
        with self.borrow() as connection:
            return fetch(connection, statement, parameters)

    def _get(self) -> Connection:
        deadline = time.monotonic() + LOCK_WAIT_SECONDS
        while True:
            try:
                return self._pool.getconn(_POOL_WAIT_SECONDS)
            except PoolTimeout:
                self._probe()
                if time.monotonic() >= deadline:
                    raise

    def _put(self, connection: Connection) -> None:
        broken = connection.broken
        self._pool.putconn(connection)
        if broken:
            self._pool.check()  # after a server restart, each idle connection would fail one more request

    def _probe(self) -> None:
        """Connect directly to raise the real error. The pool connects in the background and only logs errors."""
        with psycopg.connect(self._address, **self._options) as connection:
            _configure(connection)


def fetch(connection: Connection, statement: str, parameters: Sequence[object]) -> list[tuple[Any, ...]]:
    """Run a statement with `?` placeholders and return its rows."""
    cursor = connection.execute(statement.replace("?", "%s"), parameters)
    return cursor.fetchall() if cursor.description is not None else []


def _configure(connection: Connection) -> None:
    idle_ms = int(IDLE_TRANSACTION_SECONDS * 1000)
    settings = {
        "search_path": SCHEMA,
        # The probe must see everything that was committed before the partition's lock was granted.
        "default_transaction_isolation": "read committed",
        "lock_timeout": int(LOCK_WAIT_SECONDS * 1000),
        "idle_in_transaction_session_timeout": idle_ms,
        "tcp_user_timeout": idle_ms,  # a client that stops reading a result does not count as idle
        "client_min_messages": "warning",
        "jit": "off",  # compiling takes longer than a probe
    }
    connection.execute("; ".join(f"SET {name} = '{value}'" for name, value in settings.items()))
    connection.execute(_DURABLE_COMMITS)
    prepare_schema(connection)
