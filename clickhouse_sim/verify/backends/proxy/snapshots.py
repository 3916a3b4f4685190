"""List the parts of tables before and after an insert, without making the program wait for that."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, wait
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.verify.backends.proxy.catalog import Table
from clickhouse_sim.verify.reading.connection import Server, in_thread

_DUPLICATES = "toUInt64(sum(value)) FROM system.events WHERE event LIKE '%Duplicated%'"


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The rows of each inserted part by table, partition and block number, and the server's count of duplicates."""

    parts: dict[tuple[TableName, str, str], int]
    duplicates: int


def count_duplicates(server: Server) -> int:
    return int(server.query(f"SELECT {_DUPLICATES}") or 0)


class Snapshots:
    """Any thread may use this. No write may take effect before `wait` has returned."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._begun = self.running_writes = 0
        self._latest: list[Future[Snapshot]] = []
        self._unchanged: Sequence[Table] = ()  # the tables of the latest snapshot, if it is still current

    def wait(self) -> None:
        wait(self._latest)

    def expire(self) -> None:
        """Call before a replica may fetch parts."""
        self.wait()
        self._unchanged = ()

    @contextmanager
    def around(self, tables: Sequence[Table]) -> Iterator[list[Future[Snapshot]]]:
        """Enclose any write. The list gets two snapshots of these tables, unless another write overlaps."""
        pair: list[Future[Snapshot]] = []
        with self._lock:
            is_alone = bool(tables) and not self.running_writes
            if is_alone and tables != self._unchanged:
                self.wait()
                self._latest = [in_thread(partial(_snapshot, tables))]
            self._unchanged = ()
            self.running_writes += 1
            number = self._begun = self._begun + 1
        try:
            yield pair
        finally:
            with self._lock:
                self.running_writes -= 1
                if is_alone and number == self._begun:
                    pair += [*self._latest, in_thread(partial(_snapshot, tables))]
                    self._latest, self._unchanged = pair[1:], tables


def _snapshot(tables: Sequence[Table]) -> Snapshot:
    """List the parts that have a single block number, and count the server's deduplicated blocks.

    A new part of a merging engine can have level 1 (MergeTreeDataWriter.cpp), so the level says nothing.
    """
    where = " OR ".join(f"({table.condition})" for table in tables)
    rows = tables[0].server.rows(
        "SELECT database, table, partition_id, min_block_number, rows FROM system.parts "
        f"WHERE min_block_number = max_block_number AND ({where}) UNION ALL SELECT '', '', '', 0, {_DUPLICATES}"
    )
    parts = {(TableName(*row[:2]), row[2], row[3]): int(row[4]) for row in rows if row[0]}
    return Snapshot(parts, sum(int(row[4]) for row in rows if not row[0]))
