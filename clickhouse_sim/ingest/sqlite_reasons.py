"""User-facing descriptions of SQLite errors, with the next step."""

from __future__ import annotations

import sqlite3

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


def reason(problem: sqlite3.Error) -> str:
    """Describe an error by its primary result code, falling back to SQLite's message."""
    code = getattr(problem, "sqlite_errorcode", None)
    return str(problem) if code is None else _WHY.get(code & 0xFF, str(problem))
