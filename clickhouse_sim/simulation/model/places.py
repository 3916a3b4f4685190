"""Classifies paths within a table's znodes."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple

from coordinator.core.processor import SessionClosed, SessionOpened, Transaction
from coordinator.core.tree import Change
from replica.api.errors import ClickHouseError
from replica.dedup.hashes import HashKind
from replica.protocol.log_entry import LogEntry
from replica.protocol.znodes import TableZnodes

ID_DIRECTORIES = tuple(str(kind) for kind in HashKind)
"""The children of a table's znode in which deduplication ids stand, one a generation."""


class TableTransaction(NamedTuple):
    """What one transaction did to the znodes of a table: each change classified by `place`."""

    zxid: int
    time_ms: int
    changes: Sequence[tuple[tuple[str, ...], Change]]

    @classmethod
    def of(cls, table: TableZnodes, transaction: Transaction) -> TableTransaction:
        changes = [change for change in transaction.changes if not isinstance(change, SessionOpened | SessionClosed)]
        placed = [(place(table, change.path), change) for change in changes]
        return cls(transaction.zxid, transaction.time_ms, [each for each in placed if each[0]])


def place(table: TableZnodes, path: str) -> tuple[str, ...]:
    """The pieces of a path below the table's, none for other paths: `("replicas", "r1", "queue", "queue-…")`."""
    return _below(table.root, path)


@lru_cache(maxsize=4096)
def _below(root: str, path: str) -> tuple[str, ...]:
    return tuple(path[len(root) + 1 :].split("/")) if path.startswith(f"{root}/") else ()


@lru_cache(maxsize=4096)
def entry_of(data: bytes | None) -> LogEntry | None:
    """The log entry that a znode holds, None if it is none that can be read."""
    try:
        return LogEntry.parse((data or b"").decode(), znode_ctime_ms=0)
    except (ClickHouseError, UnicodeDecodeError):
        return None
