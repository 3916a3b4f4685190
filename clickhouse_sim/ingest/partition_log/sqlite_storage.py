"""The embedded database: one SQLite file, which brokers in several processes may share.

A transaction begins with SQLite's write lock, which is the row lock of every partition at once. Commits are synced.
"""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any

from clickhouse_sim.ingest.format_version import version_problem
from clickhouse_sim.ingest.partition_log.errors import StorageUnavailable, StorageUnsuitable
from clickhouse_sim.ingest.partition_log.hash_search import grouped, occurrences
from clickhouse_sim.ingest.partition_log.identity import HASH_BYTES
from clickhouse_sim.ingest.partition_log.push import push_one
from clickhouse_sim.ingest.partition_log.sql_transaction import SqlStorage, SqlTransaction, tables
from clickhouse_sim.ingest.partition_log.storage import (
    LockedPartition,
    LogTransaction,
    PushVerdict,
    TxnsRow,
)
from clickhouse_sim.ingest.sqlite_files import reason, use_write_ahead_log, write_transaction

FORMAT_VERSION = 1
"""Stored as `PRAGMA user_version`."""
_APPLICATION_ID = 0x706C6F67  # "plog"
_WAIT_SECONDS = 30.0
"""How long to wait for another process's write lock."""


def wall_microseconds() -> int:
    """Return Unix time in microseconds, the database clock for SQLite."""
    return time.time_ns() // 1000


class SqliteTransaction(SqlTransaction):
    """A `LogTransaction` that holds the file's write lock."""

    def __init__(self, connection: sqlite3.Connection, now: Callable[[], int]) -> None:
        super().__init__(lambda statement, parameters: connection.execute(statement, parameters).fetchall())
        self._now = now

    def lock(self, partition_ids: Sequence[int]) -> list[LockedPartition]:
        return self.locked(partition_ids)

    def lock_unless_busy(self, partition_ids: Sequence[int]) -> set[int]:
        return set()

    def try_lock(self, partition_id: int, *, wait: bool) -> LockedPartition | None:
        return self.locked([partition_id])[0]

    def now(self) -> int:
        return self._now()

    def push_one(
        self, partition: LockedPartition, hashes: Sequence[bytes], verified: int, body: bytes
    ) -> PushVerdict:
        return push_one(self, partition, hashes, verified, body)

    def first_offsets(self, partition_id: int, hashes: Sequence[bytes], after: int, since: int) -> dict[bytes, int]:
        first: dict[bytes, int] = {}
        for hash, offset in occurrences(hashes, self._sidecar(partition_id, after, since)):
            first.setdefault(hash, offset)
        return first

    def append(self, partition_id: int, base_offset: int, created_at: int, hashes: bytes, body: bytes) -> None:
        end_offset = base_offset + len(hashes) // HASH_BYTES - 1
        place = (partition_id, end_offset, base_offset, created_at)
        self._rows("INSERT INTO log_segments VALUES (?, ?, ?, ?, ?)", (*place, body))
        self._rows("INSERT INTO log_txns VALUES (?, ?, ?, ?, ?)", (*place, hashes))
        self._rows(
            "UPDATE log_partitions SET last_offset = ?, written_at = ? WHERE id = ?",
            (end_offset, created_at, partition_id),
        )

    def offsets_of(self, partition_id: int, hashes: Sequence[bytes]) -> dict[bytes, list[int]]:
        return grouped(occurrences(hashes, self._sidecar(partition_id, -1, 0)))

    def _sidecar(self, partition_id: int, after: int, since: int) -> Iterator[TxnsRow]:
        found = self._rows(
            """SELECT base_offset, created_at, hashes FROM log_txns
                WHERE partition_id = ? AND end_offset > ? AND created_at >= ? ORDER BY end_offset""",
            (partition_id, after, since),
        )
        return (TxnsRow(*row) for row in found)


class SqliteStorage(SqlStorage):
    """A `LogStorage` in a file, which is made where it is missing; its folder must be there. One thread at a time.

    `now` is the clock in microseconds. Raises StorageUnsuitable for a file that is another program's,
    StorageUnavailable for one that cannot be opened.
    """

    def __init__(self, path: str | Path, now: Callable[[], int] = wall_microseconds) -> None:
        self.address = str(path)
        self._now = now
        self._connection: sqlite3.Connection | None = None
        with self._translated_errors():
            self._connection = sqlite3.connect(
                self.address, timeout=_WAIT_SECONDS, isolation_level=None, check_same_thread=False
            )
        try:
            self._prepare()
        except BaseException:
            self.close()
            raise

    @contextmanager
    def transaction(self) -> Iterator[LogTransaction]:
        with self._translated_errors(), self._begun() as connection:
            yield SqliteTransaction(connection, self._now)

    def close(self) -> None:
        """Close the file. Idempotent."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _open(self) -> sqlite3.Connection:
        if self._connection is None:
            raise StorageUnavailable(f"The partition log {self.address} is closed.")
        return self._connection

    def _rows(self, statement: str, parameters: Sequence[object]) -> list[tuple[Any, ...]]:
        return self._open().execute(statement, parameters).fetchall()

    def _time(self) -> int:
        return self._now()

    def _begun(self) -> AbstractContextManager[sqlite3.Connection]:
        return write_transaction(self._open())

    def _prepare(self) -> None:
        """Create the tables of a new file, or validate an existing one."""
        with self._translated_errors():
            if self._rows("SELECT count(*) FROM sqlite_master", ()) != [(0,)]:
                self._check()  # leave a foreign or newer file unchanged
            use_write_ahead_log(self._open(), _WAIT_SECONDS)
            self._rows("PRAGMA synchronous = FULL", ())
            self._rows("PRAGMA fullfsync = ON", ())  # on macOS, fsync does not flush the drive's cache
            with self._begun():
                if self._rows("SELECT count(*) FROM sqlite_master", ()) == [(0,)]:
                    for statement in tables("INTEGER PRIMARY KEY", "BLOB"):
                        self._rows(statement, ())
                    self._rows(f"PRAGMA application_id = {_APPLICATION_ID}", ())
                    self._rows(f"PRAGMA user_version = {FORMAT_VERSION}", ())
                self._check()

    def _check(self) -> None:
        if self._rows("PRAGMA application_id", ()) != [(_APPLICATION_ID,)]:
            raise StorageUnsuitable(f"{self.address} is another program's database. Use another file.")
        ((version,),) = self._rows("PRAGMA user_version", ())
        if problem := version_problem(f"The partition log {self.address}", version, FORMAT_VERSION):
            raise StorageUnsuitable(problem)

    @contextmanager
    def _translated_errors(self) -> Iterator[None]:
        """Translate SQLite errors."""
        try:
            yield
        except sqlite3.DatabaseError as problem:
            if getattr(problem, "sqlite_errorcode", None) == sqlite3.SQLITE_NOTADB:
                raise StorageUnsuitable(f"The partition log {self.address}: {reason(problem)}.") from None
            raise StorageUnavailable(f"The partition log {self.address}: {reason(problem)}.") from problem
