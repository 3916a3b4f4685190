"""The reference model's tables: three replicas in memory that execute the statements of `loader.py`.

A table is a log of changes. A replica shows the changes that it has executed, and executes those of other replicas
only when a statement waits for that, or on `catch_up`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from tests.verdicts.case import Row

REPLICAS = range(3)
Settings = dict[str, str]


class Refused(Exception):
    """The server rejects a statement without any fault, with status 400."""


@dataclass(slots=True)
class _Entry:
    """A part that `is_doomed` is on its own replica at most, and is gone in the end."""

    change: Callable[[list[Row]], list[Row]]
    executed_by: set[int]
    is_doomed: bool = False


@dataclass(slots=True)
class _Table:
    log: list[_Entry] = field(default_factory=list)
    block_ids: dict[object, _Entry] = field(default_factory=dict)
    parts: int = 0

    def rows(self, replica: int) -> list[Row]:
        rows: list[Row] = []
        for entry in self.log:
            if replica in entry.executed_by:
                rows = entry.change(rows)
        return rows

    def sync(self, replicas: Iterable[int], but_last: int = 0) -> None:
        log = [entry for entry in self.log if not entry.is_doomed]
        for entry in log[: max(len(log) - but_last, 0)]:
            entry.executed_by.update(replicas)

    def check_parts(self, replica: int) -> int:
        """Remove the replica's uncommitted parts, and return how many there were."""
        uncertain = [entry for entry in self.log if entry.is_doomed and replica in entry.executed_by]
        for entry in uncertain:
            entry.executed_by.clear()
        return len(uncertain)

    def fail_quorums(self) -> bool:
        """Return True if there was one."""
        failed = [block_id for block_id, entry in self.block_ids.items() if entry.is_doomed]
        for block_id in failed:
            del self.block_ids[block_id]
        return bool(failed)

    def replace(self, rows: list[Row], replicas: Iterable[int]) -> None:
        """Dropping a range also removes its block ids (clearBlocksInPartition). A mutation keeps them."""
        self.log.append(_Entry(lambda _: rows, set(replicas)))
        self.block_ids.clear()
        self.parts = 0


class Tables:
    """`kind` is plain, partitioned (by `id % 2`) or replacing (by `id`)."""

    def __init__(self, rows: dict[str, list[Row]], kind: str) -> None:
        self._kind = kind
        self._tables = {name: _Table() for name in rows}
        for name, table in self._tables.items():
            table.replace(rows[name], REPLICAS)
        self._names = [dict(self._tables) for _ in REPLICAS]  # EXCHANGE is executed by each server
        self._pending_exchanges: list[int] = []
        self.was_read_stale = False

    def execute(self, sql: str, settings: Settings, replica: int, partly: bool = False, waits: bool = True) -> str:
        """Return the result of a statement.

        `partly` commits one partition of an insert, or executes ON CLUSTER on one server. Without `waits`, the
        statement ends before it has waited for other replicas.
        """
        on_cluster = " ON CLUSTER default" in sql
        if on_cluster:
            self._finish_exchanges()
            sql = sql.replace(" ON CLUSTER default", "")
        tables = self._names[replica]
        match sql.split():
            case ["INSERT", "INTO", name, "VALUES", *_]:
                rows = [(int(key), value) for key, value in re.findall(r"\((\d+), '(\w+)'\)", sql)]
                self._insert(tables[name], rows, settings, replica, partly, waits, has_stable_order=True)
            case ["INSERT", "INTO", name, "SELECT", "*", "FROM", source, *order]:
                rows = sorted(self._read(source, replica))
                source_parts = tables[source].parts
                self._insert(tables[name], rows, settings, replica, partly, waits, bool(order), source_parts)
            case ["SELECT", "id", "FROM", name]:
                return "".join(f"{key}\n" for key, _ in self._read(name, replica))
            case ["SELECT", "max(id)", "FROM", name]:
                return f"{max((key for key, _ in self._read(name, replica)), default=0)}\n"
            case ["SELECT", "sum(parts_to_check)", *_]:
                return f"{sum(table.check_parts(replica) for table in tables.values())}\n"
            case ["SYSTEM", "SYNC", "REPLICA", name]:
                for each in REPLICAS if on_cluster and not partly else [replica]:
                    self._names[each][name].sync([each])
                    self._names[each][name].fail_quorums()
            case ["TRUNCATE", "TABLE", name]:
                tables[name].replace([], [replica])
            case ["ALTER", "TABLE", name, "REPLACE", "PARTITION", "tuple()", "FROM", source]:
                if not (rows := self._read(source, replica)):  # allow_replace_partition_from_empty_source = 0
                    raise Refused("Code: 36. DB::Exception: The source has no parts in the partition.")
                tables[name].replace(rows, [replica])
            case ["EXCHANGE", "TABLES", "events", "AND", "stage"]:
                self._exchange(replica)
                self._pending_exchanges = [each for each in REPLICAS if each != replica]
                if not partly:
                    self._finish_exchanges()
            case ["DELETE", "FROM", name, "WHERE", "id", "<=", last, *_] | [
                "ALTER", "TABLE", name, "DELETE", "WHERE", "id", "<=", last, *_
            ]:  # fmt: skip
                tables[name].log.append(_Entry(lambda rows: [row for row in rows if row[0] > int(last)], set()))
                if waits and (sql.startswith("DELETE") or "mutations_sync = 2" in sql):
                    tables[name].sync(REPLICAS)
            case ["ALTER", "TABLE", name, "UPDATE", "name", "=", "'new'", "WHERE", "1"]:
                tables[name].log.append(_Entry(lambda rows: [(key, "new") for key, _ in rows], set()))
            case ["ALTER", "TABLE", name, "UPDATE", "name", "=", "concat(name,", "'w')", "WHERE", "1"]:
                tables[name].log.append(_Entry(lambda rows: [(key, value + "w") for key, value in rows], set()))
            case _:
                raise NotImplementedError(sql)
        return ""

    def insert_in_vain(self, sql: str, settings: Settings, replica: int, has_ids: bool) -> None:
        """Write the first part of an insert, which will not last.

        With its ids, it is on a replica that stays down until its quorum has failed. Without, it was never
        committed, and its replica shows it for the rest of the run.
        """
        table = self._names[replica][sql.split()[2]]
        known, length = dict(table.block_ids), len(table.log)
        self.execute(sql, settings, replica, partly=True, waits=False)
        for entry in table.log[length:]:
            entry.is_doomed = True
            if has_ids:
                entry.executed_by.clear()
            else:
                table.block_ids = known

    def merge(self, name: str, replica: int) -> None:
        """Every loader fills a table with several parts, and every replica needs all of them for the merge."""
        table = self._names[replica][name]
        table.sync(REPLICAS)
        table.parts = 1

    def catch_up(self, but_last: int = 0) -> None:
        """Let every replica execute each table's log, except for its last entries."""
        for table in self._tables.values():
            table.sync(REPLICAS, but_last)

    def final_rows(self) -> dict[str, list[Row]]:
        """Return the sorted rows once all queues are empty, as with FINAL."""
        self._finish_exchanges()
        self.catch_up()
        for table in self._tables.values():
            table.log = [entry for entry in table.log if not entry.is_doomed]
        rows = {name: table.rows(0) for name, table in self._names[0].items()}
        return {
            name: sorted(dict(each).items() if self._kind == "replacing" else each) for name, each in rows.items()
        }

    def _read(self, name: str, replica: int) -> list[Row]:
        table = self._names[replica][name]
        self.was_read_stale |= any(not (replica in entry.executed_by or entry.is_doomed) for entry in table.log)
        return table.rows(replica)

    def _insert(
        self,
        table: _Table,
        rows: list[Row],
        settings: Settings,
        replica: int,
        partly: bool,
        waits: bool,
        has_stable_order: bool,
        source_parts: int = 0,
    ) -> None:
        """Commit each partition by itself. Its id is the partition with the token, or else with the whole block.

        The id of a copy also has the number of parts that it read.
        """
        if settings.get("insert_quorum_parallel") == "0" and table.fail_quorums():
            raise Refused("Code: 286. DB::Exception: Quorum for previous write has not been satisfied yet.")
        token = settings.get("insert_deduplication_token")
        deduplicates = settings.get("deduplicate_insert") != "disable" and (token or has_stable_order)
        parts: dict[int, list[Row]] = {}
        for row in rows:
            parts.setdefault(row[0] % 2 if self._kind == "partitioned" else 0, []).append(row)
        for partition, part in list(parts.items())[: 1 if partly else None]:
            block_id = (partition, token or tuple(rows), source_parts) if deduplicates else object()
            if block_id not in table.block_ids:
                table.block_ids[block_id] = _Entry(lambda stored, part=part: stored + part, {replica})
                table.log.append(table.block_ids[block_id])
                table.parts += 1
            if table.block_ids[block_id].is_doomed:  # ClickHouse takes the end of that quorum for success
                table.fail_quorums()
                continue
            holders = table.block_ids[block_id].executed_by
            # The quorum is reached where it helps least: not on the replica that the program uses next.
            for step in (2, 1, 0):
                if waits and len(holders) < int(settings.get("insert_quorum", 0)):
                    holders.add((replica + step) % len(REPLICAS))

    def _exchange(self, replica: int) -> None:
        names = self._names[replica]
        names["events"], names["stage"] = names["stage"], names["events"]

    def _finish_exchanges(self) -> None:
        """A server executes the DDL queue in order."""
        while self._pending_exchanges:
            self._exchange(self._pending_exchanges.pop())
