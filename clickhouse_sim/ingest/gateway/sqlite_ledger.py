"""The durable ledger: one SQLite file, in which a primary key decides who accepts an identity.

A claim is one INSERT, committed and synced when it returns; of several gateways and processes on the file, SQLite
lets one succeed. A trigger counts the rows in the same transaction, and a CHECK on that count is the capacity, so
neither a race nor another program can overfill the file. Nothing is ever deleted.
"""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from clickhouse_sim.ingest.format_version import version_problem
from clickhouse_sim.ingest.gateway.errors import (
    DedupeConfigError,
    DedupeIdentityLedgerCapacityError,
    DedupeIdentityLedgerError,
)
from clickhouse_sim.ingest.gateway.statistics import DedupeIdentityLedgerStats
from clickhouse_sim.ingest.sqlite_files import reason, use_write_ahead_log, write_transaction

FORMAT_VERSION = 1
"""Stored as `PRAGMA user_version`."""
_APPLICATION_ID = 0x64647570  # "ddup"
_LARGEST_INTEGER = 2**63 - 1
_WAIT_SECONDS = 30.0
"""How long to wait for another process's write lock."""

# Random identities fall on as many pages as a batch has claims, and each of these is written whole at the commit.
TUNING = (
    "PRAGMA page_size = 1024",  # of a new file
    "PRAGMA cache_size = -131072",  # up to 128 MiB, for about two million identities
    "PRAGMA wal_autocheckpoint = 32768",  # the default of 1,000 pages would copy them again after every batch
)

_SCHEMA = (
    """CREATE TABLE ledger (
        one INTEGER PRIMARY KEY CHECK (one = 1),
        max_identities INTEGER NOT NULL,
        stored_identities INTEGER NOT NULL,
        CONSTRAINT capacity CHECK (stored_identities <= max_identities)
    )""",
    "CREATE TABLE identity (key BLOB PRIMARY KEY, accepted_at_ms INTEGER NOT NULL) WITHOUT ROWID",
    """CREATE TRIGGER counted AFTER INSERT ON identity BEGIN
        UPDATE ledger SET stored_identities = stored_identities + 1;
    END""",
    f"PRAGMA application_id = {_APPLICATION_ID}",
    f"PRAGMA user_version = {FORMAT_VERSION}",
)


class SqliteIdentityLedger:
    """A thread-safe `DedupeIdentityLedger` in an SQLite file, created if missing. Its directory must exist.

    The capacity must match the one that the file was created with. Raises DedupeConfigError for an invalid path or
    capacity, and DedupeIdentityLedgerError for an unusable, foreign or newer file.
    """

    def __init__(self, database_path: str | Path, max_identities: int) -> None:
        if not isinstance(max_identities, int) or isinstance(max_identities, bool) or max_identities < 1:
            raise DedupeConfigError(f"max_durable_identities must be a positive integer, not {max_identities!r}.")
        if max_identities > _LARGEST_INTEGER:
            raise DedupeConfigError(f"max_durable_identities exceeds SQLite's largest integer: {max_identities}.")
        text = str(database_path)
        if not text or text == ":memory:" or "\0" in text:
            raise DedupeConfigError(f"durable_identity_ledger_path must name a file, not {text!r}.")
        self.database_path = str(Path(database_path).absolute())
        self.max_identities = max_identities
        self._one_claim_at_a_time = threading.Lock()
        self._undo: list[Callable[[], None]] | None = None  # a list while inside together()
        self._connection: sqlite3.Connection | None = None
        with self._translated_errors("open"):
            self._connection = sqlite3.connect(
                self.database_path, timeout=_WAIT_SECONDS, isolation_level=None, check_same_thread=False
            )
        try:
            with self._translated_errors("open"):
                self._prepare(self._connection)
        except DedupeIdentityLedgerError:
            self.close()
            raise

    def claim(self, identity_key: str, accepted_at_ms: int) -> bool:
        """Return True if this is the first claim of the identity in this file.

        Raises DedupeIdentityLedgerCapacityError for a new identity in a full ledger, and DedupeIdentityLedgerError if
        the write fails or the file stays locked for 30 seconds.
        """
        # JSON allows lone surrogates, which strict UTF-8 cannot encode.
        key = identity_key.encode("utf-8", "surrogatepass")
        with self._one_claim_at_a_time, self._translated_errors("write to"):
            if self._undo is not None and not self._open().in_transaction:
                # The claim would commit by itself, although the block is going to fail.
                raise DedupeIdentityLedgerError("An earlier error rolled back this together() block. Retry it.")
            try:
                self._open().execute("INSERT INTO identity VALUES (?, ?)", (key, accepted_at_ms))
            except sqlite3.IntegrityError as refusal:
                if refusal.sqlite_errorcode == sqlite3.SQLITE_CONSTRAINT_PRIMARYKEY:
                    return False
                stored = self.get_stats().stored_identities
                raise DedupeIdentityLedgerCapacityError(stored, self.max_identities) from None
        return True

    @contextmanager
    def together(self) -> Iterator[None]:
        """Commit the claims made in the block as one transaction with one sync. Other processes wait meanwhile.

        If the block or the commit fails, all its claims are rolled back, in the file and in the gateways that made
        them. Blocks cannot be nested, and no other thread may claim during one.
        """
        if self._undo is not None:
            raise DedupeIdentityLedgerError("together() blocks cannot be nested. End the open block first.")
        self._undo = []
        try:
            with self._translated_errors("write to"), write_transaction(self._open()):
                yield
        except BaseException:
            for undo in self._undo:
                undo()
            raise
        finally:
            self._undo = None

    def on_rollback(self, undo: Callable[[], None]) -> None:
        """Call `undo` if the current `together()` block is rolled back. Does nothing outside a block."""
        if self._undo is not None:
            self._undo.append(undo)

    def get_stats(self) -> DedupeIdentityLedgerStats:
        """Return the file's usage, including other processes' claims."""
        with self._translated_errors("read"):
            (stored,) = self._open().execute("SELECT stored_identities FROM ledger").fetchone()
        return DedupeIdentityLedgerStats(stored, self.max_identities, self.database_path)

    def close(self) -> None:
        """Close the file. Idempotent."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _open(self) -> sqlite3.Connection:
        if self._connection is None:
            raise DedupeIdentityLedgerError(f"The identity ledger {self.database_path} is closed.")
        return self._connection

    def _prepare(self, connection: sqlite3.Connection) -> None:
        """Create the tables of a new file, or validate an existing one."""
        if connection.execute("SELECT count(*) FROM sqlite_master").fetchone() != (0,):
            self._check(connection)  # leave a foreign or newer file unchanged
        for statement in TUNING:
            connection.execute(statement)
        use_write_ahead_log(connection, _WAIT_SECONDS)
        connection.execute("PRAGMA synchronous = FULL")
        connection.execute("PRAGMA fullfsync = ON")  # on macOS, fsync does not flush the drive's cache
        with write_transaction(connection):
            if connection.execute("SELECT count(*) FROM sqlite_master").fetchone() == (0,):
                for statement in _SCHEMA:
                    connection.execute(statement)
                connection.execute("INSERT INTO ledger VALUES (1, ?, 0)", (self.max_identities,))
            self._check(connection)

    def _check(self, connection: sqlite3.Connection) -> None:
        if connection.execute("PRAGMA application_id").fetchone() != (_APPLICATION_ID,):
            raise DedupeIdentityLedgerError(f"{self.database_path} is another program's database. Use another file.")
        (version,) = connection.execute("PRAGMA user_version").fetchone()
        if problem := version_problem(f"The identity ledger {self.database_path}", version, FORMAT_VERSION):
            raise DedupeIdentityLedgerError(problem)
        (made_for,) = connection.execute("SELECT max_identities FROM ledger").fetchone()
        if made_for != self.max_identities:
            raise DedupeIdentityLedgerError(
                f"{self.database_path} was created for {made_for:,} identities, not {self.max_identities:,}: "
                "use that capacity or another file."
            )

    @contextmanager
    def _translated_errors(self, doing: str) -> Iterator[None]:
        """Translate SQLite errors."""
        try:
            yield
        except sqlite3.Error as problem:
            raise DedupeIdentityLedgerError(
                f"Cannot {doing} the identity ledger {self.database_path}: {reason(problem)}."
            ) from problem
