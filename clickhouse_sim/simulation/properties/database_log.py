"""The invariants of a Replicated database: checked at each transaction of the coordinator, and after quiescence."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from urllib.parse import unquote

from clickhouse_sim.simulation.harness.database import DATABASE, ZNODES, DatabaseCluster, command_of
from clickhouse_sim.simulation.model.names import Names
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.database_model import DatabaseModel
from clickhouse_sim.simulation.properties.no_unhandled_exception import fail_run
from coordinator.core.processor import Transaction
from coordinator.core.tree import DataSet, NodeCreated, NodeDeleted
from replica.api.commands import AlterTable, Command, CreateView, Definition, DropPartition, DropTable
from replica.api.rows import Scan
from replica.cluster.database.metadata import digest_of, is_replicated, query_of_metadata
from replica.cluster.database.znodes import DatabaseZnodes
from replica.cluster.ddl_queue.entry import DdlEntry
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.znodes import sequence_number

SAME_METADATA = INVARIANTS.add("database replicas have the committed metadata")
IN_ORDER = INVARIANTS.add("database replicas execute exactly the committed entries")
ONE_MULTI = INVARIANTS.add("a database entry commits in one multi")
ONCE_PER_SHARD = INVARIANTS.add("a database entry reaches a table's log once per shard")
ROWS_KEPT = INVARIANTS.add("database recovery loses no rows")
NO_LEFTOVERS = INVARIANTS.add("database statements leave no znodes behind")

NAMES = Names()
ROLLED_BACK = NAMES.add("a database entry was rolled back")
RECOVERED = NAMES.add("a database replica recovered past an entry")
JOINED = NAMES.add("a replica joined a database that has tables")
LEFT = NAMES.add("a replica left a database")
RESTORED = NAMES.add("a dropped database replica was restored")
OTHER_SHARD = NAMES.add("another shard executed a database entry")
REPLAYED = NAMES.add("recovery executed an ALTER for its shard")
SKIPPED = NAMES.add("an ALTER was trimmed before a shard had executed it")
SET_ASIDE = NAMES.add("recovery set a table with rows aside")
UNREGISTERED = NAMES.add("the replica of a rolled-back CREATE was removed")

_TABLES = "/clickhouse/tables/"
_FOLLOWED = re.compile(f"{ZNODES.root}/.*|{_TABLES}[^/]+/[^/]+/(log|replicas)/[^/]+(/is_lost)?")


@dataclass(frozen=True, slots=True)
class Row:
    """An insert into the table `uuid`, which began when its server had passed the entry `position`."""

    server: str
    uuid: str
    position: int


@dataclass(frozen=True, slots=True)
class _Committed:
    """`uuid` is that of the table that had the statement's name before it."""

    command: Command
    uuid: str
    is_once_per_shard: bool


class DatabaseLog:
    """Set `cluster` before the first transaction. `on_step` gets each server that commits or registers a table.

    `rows` has the inserts, by key, that no statement has deleted.
    """

    cluster: DatabaseCluster

    def __init__(self) -> None:
        self.on_step: Callable[[str], None] = lambda server: None
        self.model = DatabaseModel()
        self.rows: dict[int, Row] = {}
        self.seen: Counter[str] = Counter()
        self.znodes: dict[str, bytes] = {}
        self._committed: dict[int, _Committed] = {}
        self._pointers: dict[str, int] = {}
        self._emptied: dict[tuple[str, str], int] = {}  # the last such entry, by server and UUID
        self._uncommitted: dict[str, object] = {}  # the replicas of new tables, with the life that registered each
        self._uuids: set[str] = set()

    def follow(self, transaction: Transaction) -> None:
        changes = [
            change for change in transaction.changes if isinstance(change, NodeCreated | DataSet | NodeDeleted)
        ]
        multi = {change.path: None if isinstance(change, NodeDeleted) else change.data or b"" for change in changes}
        multi = {
            path: data
            for path, data in multi.items()
            if path in self.znodes or (data is not None and _FOLLOWED.fullmatch(path))
        }
        self.znodes.update({path: data for path, data in multi.items() if data is not None})
        for path in (path for path, data in multi.items() if data is None):
            del self.znodes[path]
        try:
            for path in sorted(multi):  # `committed` before `finished`, and the log before the pointers
                if path.startswith(_TABLES):
                    self._follow_table(path, multi)
                else:
                    self._follow_database(path, multi)
        except PropertyBroken as problem:
            fail_run(problem)

    def _follow_table(self, path: str, multi: dict[str, bytes | None]) -> None:
        match path.removeprefix(_TABLES).split("/"), multi[path]:
            case [_, shard, "log", _], bytes(data):
                kind = LogEntry.parse(data.decode()).type
                is_marked = any(other.endswith(f"/{shard}/executed") for other in multi)
                if kind in (EntryType.ALTER_METADATA, EntryType.DROP_RANGE) and not is_marked:
                    raise PropertyBroken(ONCE_PER_SHARD, f"{path} was written without `executed`")
            case [uuid, _, "replicas", server], bytes():
                if uuid not in self._uuids and server in self.cluster.world.running:
                    self._uncommitted[path] = self.cluster.world.life(server)
                self.on_step(server)
            case [uuid, _, "replicas", _], None if uuid not in self._uuids:
                self.seen[UNREGISTERED] += 1

    def _follow_database(self, path: str, multi: dict[str, bytes | None]) -> None:
        match path.removeprefix(f"{ZNODES.root}/").split("/"), multi[path]:
            case ["log", task], None:
                self._trimmed(sequence_number(task), multi)
            case ["log", task, "committed"], bytes(name) if self._query(sequence_number(task)):
                self._commit(sequence_number(task), name.decode(), multi)
            case ["log", task, "try"], None if sequence_number(task) not in self._committed:
                self.seen[ROLLED_BACK] += 1
            case ["log", task, "active", name], bytes():
                self._started(sequence_number(task), name)
            case ["log", task, "finished", name], bytes() if DatabaseZnodes(ZNODES.root, name).log_ptr in multi:
                self._executed(sequence_number(task), name)
            case ["log", task, "shards", shard, "executed"], bytes(name):
                self._executed_for_shard(sequence_number(task), shard)
                self.seen[OTHER_SHARD] += ZNODES.max_log_ptr not in multi
                self.seen[REPLAYED] += DatabaseZnodes(ZNODES.root, name.decode()).log_ptr not in multi
            case ["metadata", _], _ if ZNODES.max_log_ptr not in multi:
                raise PropertyBroken(ONE_MULTI, f"{path} changed outside a commit")
            case ["replicas", name, "log_ptr"], bytes(data):
                old = self._pointers.get(name, 0)
                self.seen[RECOVERED if old else JOINED] += any(old < entry <= int(data) for entry in self._committed)
                self._pointers[name] = int(data)
            case ["replicas", name, "log_ptr"], None:
                del self._pointers[name]
                self.seen[LEFT] += 1

    def _query(self, number: int) -> str:
        return DdlEntry.from_bytes(self.znodes[ZNODES.task(number).root]).query

    def _commit(self, number: int, name: str, multi: dict[str, bytes | None]) -> None:
        task, query, model = ZNODES.task(number), self._query(number), self.model
        pointers = (ZNODES.max_log_ptr, DatabaseZnodes(ZNODES.root, name).log_ptr)
        if missing := {task.attempt, task.finished_on(name), *pointers} - multi.keys():
            raise PropertyBroken(ONE_MULTI, f"{task.name} was committed without {min(missing)}")
        if number < max(self._committed, default=0):
            raise PropertyBroken(IN_ORDER, f"{task.name} was committed after a later entry")
        command = command_of(query)
        table = getattr(command, "table", "")
        is_logged = isinstance(command, DropPartition) or (isinstance(command, AlterTable) and "COMMENT" not in query)
        try:
            uuid = model.tables[table].uuid if table in model.tables else ""
            self._committed[number] = _Committed(command, uuid, is_logged and model.storage(table).is_replicated)
            model.apply(command)
        except KeyError as name_of_table:
            raise PropertyBroken(SAME_METADATA, f"{query} was committed, but there is no {name_of_table}") from None
        self._uuids.update(table.uuid for table in model.tables.values())
        if difference := model.difference(self._stored()):
            raise PropertyBroken(SAME_METADATA, f"in the znodes after {task.name}, {query}: {difference}")

    def _stored(self) -> dict[str, Definition]:
        prefix, tables = f"{ZNODES.metadata}/", {}
        for path in (path for path in self.znodes if path.startswith(prefix)):
            table = command_of(query_of_metadata(unquote(path.removeprefix(prefix)), self.znodes[path].decode()))
            assert isinstance(table, Definition)
            tables[table.table] = table
        return tables

    def _started(self, number: int, name: str) -> None:
        server, task = name.partition("|")[2], ZNODES.task(number)
        entry = DdlEntry.from_bytes(self.znodes[task.root])
        if number not in self._committed and entry.initiator.partition(":")[0] != server:
            raise PropertyBroken(IN_ORDER, f"{name} executes {task.name}, which is not committed")
        # As in ClickHouse, a non-replicated table is truncated before the commit.
        if isinstance(command := command_of(entry.query), DropPartition):
            table = self.cluster.definitions(server).get(command.table)
            if table and not is_replicated(table.inner if isinstance(table, CreateView) else table):
                self._emptied[server, table.uuid] = number

    def _executed(self, number: int, name: str) -> None:
        (shard, server), task = name.split("|"), ZNODES.task(number)
        if number != min((entry for entry in self._committed if entry > self._pointers[name]), default=None):
            raise PropertyBroken(IN_ORDER, f"{name} has executed {task.name} after entry {self._pointers[name]}")
        self._pointers[name], entry = number, self._committed[number]
        if entry.is_once_per_shard and f"{task.shards}/{shard}/executed" not in self.znodes:
            raise PropertyBroken(ONCE_PER_SHARD, f"{name} has finished {task.name}, but its shard has not")
        if isinstance(entry.command, DropTable | Definition):
            self._emptied[server, entry.uuid] = number
        self.on_step(server)

    def _executed_for_shard(self, number: int, shard: str) -> None:
        if isinstance((entry := self._committed[number]).command, DropPartition):
            self.forget_rows(lambda row: row.uuid == entry.uuid and self.cluster.config(row.server).shard == shard)

    def _trimmed(self, number: int, multi: dict[str, bytes | None]) -> None:
        """The known limit: all replicas of a shard will recover past this ALTER, and none can read it."""
        entry = self._committed.get(number)
        if entry and entry.is_once_per_shard and isinstance(entry.command, AlterTable):
            flags = {f"{ZNODES.task(number).shards}/{name.partition('|')[0]}/executed" for name in self._pointers}
            if flags - multi.keys():
                self.model.diverged.add(entry.uuid)
                self.seen[SKIPPED] += 1

    def has_cloned_all(self, server: str) -> bool:
        tables, shard = (
            (*self.model.tables.values(), *self.model.detached.values()),
            self.cluster.config(server).shard,
        )
        paths = (
            f"{_TABLES}{table.uuid}/{shard}/replicas/{server}/is_lost" for table in tables if table.is_replicated
        )
        return all(self.znodes.get(path) == b"0" for path in paths)

    def forget_rows(self, is_deleted: Callable[[Row], bool]) -> None:
        self.rows = {key: row for key, row in self.rows.items() if not is_deleted(row)}

    def acknowledged(self, task: str) -> None:
        if sequence_number(task) not in self._committed:
            raise PropertyBroken(IN_ORDER, f"{task} was acknowledged, but is not committed")

    async def check_at_rest(self) -> None:
        for name, pointer in self._pointers.items():
            server = name.partition("|")[2]
            tables = self.cluster.definitions(server)
            if difference := self.model.difference(tables):
                raise PropertyBroken(SAME_METADATA, f"on {name}, {difference}")
            found = (pointer, int(self.znodes[DatabaseZnodes(ZNODES.root, name).digest]))
            if found != (expected := (int(self.znodes[ZNODES.max_log_ptr]), digest_of(tables))):
                raise PropertyBroken(SAME_METADATA, f"{name} has the log_ptr and digest {found}, not {expected}")
            await self._check_rows(server)
        for path in self.znodes:
            if re.search("/try$|lock$|/cnt-|/active/", path):
                raise PropertyBroken(NO_LEFTOVERS, f"{path} still exists")
        for path, life in self._uncommitted.items():
            uuid, _, _, server = path.removeprefix(_TABLES).split("/")
            if path in self.znodes and uuid not in self._uuids and self.cluster.world.life(server) is life:
                raise PropertyBroken(NO_LEFTOVERS, f"{path} still exists, although its CREATE was rolled back")

    async def _check_rows(self, name: str) -> None:
        server, keys = self.cluster.server(name), set()
        for table in server.stored_tables():
            rows = await server.scan(Scan(table.database, table.name, ["k"]))
            keys.update(rows.column("k").to_pylist())
            self.seen[SET_ASIDE] += table.database != DATABASE and len(rows) > 0
        for key, row in self.rows.items():
            if row.server == name and key not in keys and self._emptied.get((name, row.uuid), 0) <= row.position:
                raise PropertyBroken(ROWS_KEPT, f"{name} has lost row {key} of the table {row.uuid}")
