"""The tables and SQL statements shared by SQLite and PostgreSQL."""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Any

from clickhouse_sim.ingest.partition_log.defaults import DEFAULT_WINDOW_SECONDS
from clickhouse_sim.ingest.partition_log.messages import QueueOptions
from clickhouse_sim.ingest.partition_log.storage import (
    ConsumerState,
    Hydration,
    LockedPartition,
    PartitionState,
    StorageCounts,
    StoredSegment,
    TxnsRow,
)

Rows = Callable[[str, Sequence[object]], list[tuple[Any, ...]]]
"""Runs a statement with `?` for its parameters, and gives its rows back."""


def tables(identity: str, bytes_type: str) -> list[str]:
    """Return the CREATE TABLE statements. `identity` is the type of a generated key."""
    return [
        f"""CREATE TABLE queues (
            name TEXT PRIMARY KEY,
            dedup_window_seconds BIGINT NOT NULL DEFAULT {DEFAULT_WINDOW_SECONDS},
            retention_seconds BIGINT NOT NULL DEFAULT 0
        )""",
        f"""CREATE TABLE log_partitions (
            id {identity},
            queue TEXT NOT NULL,
            name TEXT NOT NULL,
            last_offset BIGINT NOT NULL DEFAULT -1,
            txns_start BIGINT NOT NULL DEFAULT 0,
            log_start BIGINT NOT NULL DEFAULT 0,
            written_at BIGINT NOT NULL DEFAULT 0,
            UNIQUE (queue, name)
        )""",
        f"""CREATE TABLE log_segments (
            partition_id BIGINT NOT NULL,
            end_offset BIGINT NOT NULL,
            base_offset BIGINT NOT NULL,
            created_at BIGINT NOT NULL,
            body {bytes_type} NOT NULL,
            PRIMARY KEY (partition_id, end_offset)
        )""",
        f"""CREATE TABLE log_txns (
            partition_id BIGINT NOT NULL,
            end_offset BIGINT NOT NULL,
            base_offset BIGINT NOT NULL,
            created_at BIGINT NOT NULL,
            hashes {bytes_type} NOT NULL,
            PRIMARY KEY (partition_id, end_offset)
        )""",
        """CREATE TABLE log_consumers (
            partition_id BIGINT NOT NULL,
            consumer_group TEXT NOT NULL,
            acked_upto BIGINT NOT NULL,
            acked_above TEXT NOT NULL,
            leased_until BIGINT NOT NULL,
            leased_upto BIGINT NOT NULL,
            delivered_upto BIGINT NOT NULL,
            PRIMARY KEY (partition_id, consumer_group)
        )""",
    ]


class SqlTransaction:
    """The part of a `LogTransaction` that is the same in both databases."""

    def __init__(self, rows: Rows) -> None:
        self._rows = rows

    def locked(self, partition_ids: Sequence[int]) -> list[LockedPartition]:
        """Read the partitions in id order. The caller holds their locks."""
        if not partition_ids:
            return []
        found = self._rows(
            f"""SELECT p.id, p.name, q.dedup_window_seconds, q.retention_seconds,
                    p.last_offset, p.txns_start, p.log_start, p.written_at
                FROM log_partitions p JOIN queues q ON q.name = p.queue
                WHERE p.id IN ({marks(partition_ids)}) ORDER BY p.id""",
            partition_ids,
        )
        return [
            LockedPartition(id, name, QueueOptions(window, retention), *rest)
            for id, name, window, retention, *rest in found
        ]

    def segment_of(self, partition_id: int, offset: int) -> StoredSegment | None:
        found = self.segments_from(partition_id, offset, 1)
        return found[0] if found and found[0].base_offset <= offset else None

    def segments_from(self, partition_id: int, offset: int, count: int) -> list[StoredSegment]:
        found = self._rows(
            """SELECT base_offset, body FROM log_segments WHERE partition_id = ? AND end_offset >= ?
                ORDER BY end_offset LIMIT ?""",
            (partition_id, offset, count),
        )
        return [StoredSegment(base, bytes(body)) for base, body in found]

    def consumer(self, partition_id: int, group: str) -> ConsumerState:
        found = self._rows(
            """SELECT acked_upto, acked_above, leased_until, leased_upto, delivered_upto FROM log_consumers
                WHERE partition_id = ? AND consumer_group = ?""",
            (partition_id, group),
        )
        if not found:
            return ConsumerState()
        ((upto, above, *rest),) = found
        return ConsumerState(upto, tuple(json.loads(above)), *rest)

    def save_consumer(self, partition_id: int, group: str, state: ConsumerState) -> None:
        self._rows(
            """INSERT INTO log_consumers VALUES (?, ?, ?, ?, ?, ?, ?)
                ON CONFLICT (partition_id, consumer_group) DO UPDATE SET
                    acked_upto = excluded.acked_upto, acked_above = excluded.acked_above,
                    leased_until = excluded.leased_until, leased_upto = excluded.leased_upto,
                    delivered_upto = excluded.delivered_upto""",
            (
                *(partition_id, group, state.acked_upto, json.dumps(state.acked_above)),
                *(state.leased_until, state.leased_upto, state.delivered_upto),
            ),
        )

    def first_segment_since(self, partition_id: int, since: int) -> int | None:
        return self._first_since("log_segments", partition_id, since)

    def first_txns_since(self, partition_id: int, since: int) -> int | None:
        return self._first_since("log_txns", partition_id, since)

    def trim(self, partition_id: int, log_start: int, txns_start: int) -> None:
        for table, start in (("log_segments", log_start), ("log_txns", txns_start)):
            self._rows(f"DELETE FROM {table} WHERE partition_id = ? AND end_offset < ?", (partition_id, start))
        self._rows(
            "UPDATE log_partitions SET log_start = ?, txns_start = ? WHERE id = ?",
            (log_start, txns_start, partition_id),
        )

    def _first_since(self, table: str, partition_id: int, since: int) -> int | None:
        found = self._rows(
            f"""SELECT base_offset FROM {table} WHERE partition_id = ? AND created_at >= ?
                ORDER BY end_offset LIMIT 1""",
            (partition_id, since),
        )
        return found[0][0] if found else None


class SqlStorage(ABC):
    """The part of a `LogStorage` that both databases share: the statements that are a transaction of their own."""

    @abstractmethod
    def _rows(self, statement: str, parameters: Sequence[object]) -> list[tuple[Any, ...]]: ...

    @abstractmethod
    def _time(self) -> int:
        """Return the database's clock, in microseconds."""

    @abstractmethod
    def _begun(self) -> AbstractContextManager[object]:
        """Return the scope of statements that write."""

    @abstractmethod
    def _translated_errors(self) -> AbstractContextManager[None]: ...

    def partition(self, queue: str, partition: str) -> PartitionState:
        select = """SELECT p.id, q.dedup_window_seconds, p.last_offset
            FROM log_partitions p JOIN queues q ON q.name = p.queue WHERE p.queue = ? AND p.name = ?"""
        names = (queue, partition)
        with self._translated_errors():
            found = self._rows(select, names)
            if not found:
                with self._begun():
                    self._rows("INSERT INTO queues (name) VALUES (?) ON CONFLICT DO NOTHING", (queue,))
                    self._rows("INSERT INTO log_partitions (queue, name) VALUES (?, ?) ON CONFLICT DO NOTHING", names)
                found = self._rows(select, names)
        return PartitionState(*found[0])

    def hydration(self, partition_id: int, slack_seconds: int, after: int = -1) -> Hydration:
        """One statement, and so one snapshot.

        The window is counted from the last write and not from now: no later probe looks back further, wherever the
        clock is set to meanwhile.
        """
        with self._translated_errors():
            found = self._rows(
                """SELECT q.dedup_window_seconds, p.last_offset, t.base_offset, t.created_at, t.hashes
                    FROM log_partitions p JOIN queues q ON q.name = p.queue
                    LEFT JOIN log_txns t ON t.partition_id = p.id AND t.end_offset > ?
                        AND t.created_at >= p.written_at - (q.dedup_window_seconds + ?) * 1000000
                    WHERE p.id = ? ORDER BY t.base_offset""",
                (after, slack_seconds, partition_id),
            )
            rows = [
                TxnsRow(base, created_at, bytes(hashes)) for *_, base, created_at, hashes in found if base is not None
            ]
            return Hydration(found[0][0], found[0][1], rows)

    def configure(self, queue: str, options: QueueOptions) -> None:
        with self._translated_errors(), self._begun():
            self._rows(
                """INSERT INTO queues VALUES (?, ?, ?) ON CONFLICT (name) DO UPDATE SET
                    dedup_window_seconds = excluded.dedup_window_seconds,
                    retention_seconds = excluded.retention_seconds""",
                (queue, options.dedup_window_seconds, options.retention_seconds),
            )

    def partitions(self, queue: str | None = None, partition: str | None = None) -> list[int]:
        wanted = {"queue": queue, "name": partition}
        given = {column: value for column, value in wanted.items() if value is not None}
        where = " AND ".join(["id >= 0", *(f"{column} = ?" for column in given)])
        with self._translated_errors():
            found = self._rows(f"SELECT id FROM log_partitions WHERE {where} ORDER BY id", [*given.values()])
        return [id for (id,) in found]

    def waiting(self, queue: str, partition: str | None, group: str) -> list[int]:
        with self._translated_errors():
            found = self._rows(
                """SELECT p.id FROM log_partitions p
                    LEFT JOIN log_consumers c ON c.partition_id = p.id AND c.consumer_group = ?
                    WHERE p.queue = ? AND (p.name = ? OR ?)
                        AND p.last_offset > coalesce(c.acked_upto, -1) AND p.last_offset >= p.log_start
                        AND (coalesce(c.leased_until, 0) <= ? OR c.leased_upto < p.log_start)
                    ORDER BY coalesce(c.leased_until, 0), p.id""",
                (group, queue, partition or "", partition is None, self._time()),
            )
            return [id for (id,) in found]

    def counts(self) -> StorageCounts:
        with self._translated_errors():
            (row,) = self._rows(
                """SELECT (SELECT count(*) FROM queues), (SELECT count(*) FROM log_partitions),
                    (SELECT coalesce(sum(end_offset - base_offset + 1), 0) FROM log_segments),
                    (SELECT count(*) FROM log_txns)""",
                (),
            )
            return StorageCounts(*map(int, row))


def marks(values: Sequence[object]) -> str:
    """As many `?` as there are values."""
    return ", ".join("?" for _ in values)
