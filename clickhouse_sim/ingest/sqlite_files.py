"""What the identity ledger and the partition log share to use an SQLite file from several processes."""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Iterator
from contextlib import contextmanager

_SECONDS_BETWEEN_TRIES = 0.01
_WHY = {
    sqlite3.SQLITE_CANTOPEN: "it cannot be opened; check that its directory exists and that both are writable",
    sqlite3.SQLITE_READONLY: "it is read-only; make the file and its directory writable, or use another file",
    sqlite3.SQLITE_PERM: "permission denied; make the file and its directory writable, or use another file",
    sqlite3.SQLITE_FULL: "the disk is full; free some space",
    sqlite3.SQLITE_BUSY: "another process has locked it; retry later",
    sqlite3.SQLITE_CORRUPT: "the file is damaged; restore it, or use another file",
    sqlite3.SQLITE_NOTADB: "it is not an SQLite database; use another file",
    sqlite3.SQLITE_IOERR: "I/O error; check the disk and that the path is a regular file",
}


def use_write_ahead_log(connection: sqlite3.Connection, wait_seconds: float) -> None:
    """Switch the file to its write-ahead log, and try again while others hold it.

    SQLite's own busy timeout does not cover this switch: two that begin it at once are both refused. Raises
    sqlite3.OperationalError when the file is still held after `wait_seconds`.
    """
    deadline = time.monotonic() + wait_seconds
    while True:
        try:
            connection.execute("PRAGMA journal_mode = WAL").fetchall()
            return
        except sqlite3.OperationalError as refusal:
            if refusal.sqlite_errorcode != sqlite3.SQLITE_BUSY or time.monotonic() >= deadline:
                raise
            time.sleep(_SECONDS_BETWEEN_TRIES)


@contextmanager
def write_transaction(connection: sqlite3.Connection) -> Iterator[sqlite3.Connection]:
    """Take the file's write lock, and commit unless the block raises."""
    connection.execute("BEGIN IMMEDIATE")
    try:
        yield connection
        connection.execute("COMMIT")
    except BaseException:
        if connection.in_transaction:  # some errors have ended it already
            connection.execute("ROLLBACK")
        raise


def reason(problem: sqlite3.Error) -> str:
    """Describe an error by its primary result code, falling back to SQLite's message."""
    code = getattr(problem, "sqlite_errorcode", None)
    return str(problem) if code is None else _WHY.get(code & 0xFF, str(problem))
