"""A partition log transaction in PostgreSQL, and how it waits for locked partitions.

A long wait inside PostgreSQL would occupy a pooled connection and keep the locks taken so far, which blocks other
partitions. A transaction therefore waits in short attempts and releases everything between them. Restarting is safe
because locking is its first step.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from typing import Any

import psycopg

from clickhouse_sim.ingest.partition_log.errors import partition_locked
from clickhouse_sim.ingest.partition_log.hash_search import grouped
from clickhouse_sim.ingest.partition_log.postgres_pool import Connections, fetch
from clickhouse_sim.ingest.partition_log.postgres_schema import Connection
from clickhouse_sim.ingest.partition_log.sql_transaction import SqlTransaction, marks
from clickhouse_sim.ingest.partition_log.storage import LOCK_WAIT_SECONDS, LockedPartition, PushVerdict

_ATTEMPT_SECONDS = 0.05
_ORDERED_ATTEMPT_SECONDS = 2.0
"""For several partitions whose writers were all just seen to make progress."""
_MAX_BACKOFF_SECONDS = 0.5


class PostgresTransaction(SqlTransaction):
    """A `LogTransaction` that begins with its first statement and ends when `scope` exits."""

    def __init__(self, connections: Connections, scope: ExitStack) -> None:
        super().__init__(self._execute)
        self._connections = connections
        self._scope = scope
        self._connection: Connection | None = None
        self._held: set[int] = set()

    def lock(self, partition_ids: Sequence[int]) -> list[LockedPartition]:
        if not partition_ids:
            return []
        if self._connection is None:
            self._acquire(partition_ids)
        elif not self._held.issuperset(partition_ids):
            self._select_for_update(partition_ids)
        return self.locked(partition_ids)

    def lock_unless_busy(self, partition_ids: Sequence[int]) -> set[int]:
        busy = set(partition_ids) - self._select_for_update(partition_ids, "SKIP LOCKED")
        return busy if busy and not self._attempt(partition_ids, _ATTEMPT_SECONDS) else set()

    def try_lock(self, partition_id: int, *, wait: bool) -> LockedPartition | None:
        ids = [partition_id]
        if self._attempt(ids, _ATTEMPT_SECONDS) if wait else self._select_for_update(ids, "SKIP LOCKED"):
            return self.locked(ids)[0]
        self._release()
        if wait:
            time.sleep(_ATTEMPT_SECONDS)  # let other requests have the connection
        return None

    def now(self) -> int:
        ((now,),) = self._rows("SELECT log_now()", ())
        return int(now)

    def push_one(
        self, partition: LockedPartition, hashes: Sequence[bytes], verified: int, body: bytes
    ) -> PushVerdict:
        ((base_offset, at, duplicates),) = self._rows(
            "SELECT base_offset, created_at, duplicates FROM log_push_one_v1(?, ?, ?, ?, ?)",
            (partition.id, b"".join(hashes), verified, partition.options.dedup_window_seconds, body),
        )
        if duplicates is None:
            return PushVerdict(at, base_offset, {})
        originals = {place: offset for place, offset in enumerate(duplicates) if offset is not None}
        return PushVerdict(at, partition.last_offset + 1, originals)

    def offsets_of(self, partition_id: int, hashes: Sequence[bytes]) -> dict[bytes, list[int]]:
        found = self._rows(
            """SELECT th.h, t.base_offset + th.idx FROM log_txns t CROSS JOIN LATERAL log_unnest_hashes(t.hashes) th
                WHERE t.partition_id = ? AND th.h = ANY(?) ORDER BY 2""",
            (partition_id, list(hashes)),
        )
        return grouped((bytes(hash), offset) for hash, offset in found)

    def _acquire(self, ids: Sequence[int]) -> None:
        deadline = time.monotonic() + LOCK_WAIT_SECONDS
        while busy := set(ids) - self._select_for_update(ids, "SKIP LOCKED"):
            for id in sorted(busy):
                self._wait_for(id, deadline)
            if len(ids) == 1 or self._attempt(ids, _ORDERED_ATTEMPT_SECONDS):
                return

    def _wait_for(self, id: int, deadline: float) -> None:
        """Lock one partition while holding no other. Raises StorageUnavailable at the deadline."""
        backoff = _ATTEMPT_SECONDS / 8
        while time.monotonic() < deadline:
            if self._attempt([id], _ATTEMPT_SECONDS):
                return
            time.sleep(backoff)
            backoff = min(2 * backoff, _MAX_BACKOFF_SECONDS)
        raise partition_locked(LOCK_WAIT_SECONDS)

    def _attempt(self, ids: Sequence[int], seconds: float) -> bool:
        """Restart the transaction and wait up to `seconds` for each lock. Holds nothing after a failure."""
        self._release()
        try:
            self._rows(f"SET LOCAL lock_timeout = {int(seconds * 1000)}", ())
            self._select_for_update(ids)
            self._rows(f"SET LOCAL lock_timeout = {int(LOCK_WAIT_SECONDS * 1000)}", ())
        except (psycopg.errors.LockNotAvailable, psycopg.errors.QueryCanceled):
            # A timeout that races with the grant of a lock can be reported as a cancellation.
            self._release()
            return False
        return True

    def _select_for_update(self, ids: Sequence[int], option: str = "") -> set[int]:
        statement = f"SELECT id FROM log_partitions WHERE id IN ({marks(ids)}) ORDER BY id FOR UPDATE {option}"
        locked = {id for (id,) in self._rows(statement, ids)}
        self._held |= locked
        return locked

    def _release(self) -> None:
        """Roll back and return the connection to the pool."""
        if self._connection is not None:
            self._connection = None
            self._held.clear()
            with suppress(psycopg.Rollback), self._scope:  # a broken connection does not swallow Rollback
                raise psycopg.Rollback

    def _execute(self, statement: str, parameters: Sequence[object]) -> list[tuple[Any, ...]]:
        if self._connection is None:
            self._connection = self._scope.enter_context(self._connections.borrow())
            self._scope.enter_context(self._connection.transaction())
        return fetch(self._connection, statement, parameters)
