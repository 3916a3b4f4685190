"""A simulated cluster with a random layout and workload, and the inserts and deletes that it acknowledged."""

from __future__ import annotations

import asyncio
import errno
import re
from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import count

from clickhouse_sim.rehearsal.statements import Identifiers
from clickhouse_sim.simulation.harness.sharded import ShardedCluster
from clickhouse_sim.simulation.model.client_history import InsertHistory, keys_of, rows_of
from clickhouse_sim.simulation.scenarios.results import QueryRows
from clickhouse_sim.simulation.scenarios.sql import Link
from clickhouse_sim.simulation.workloads.inserts import NO_QUORUM, insert_blocks
from clickhouse_sim.simulation.workloads.operator import optimize_now_and_again
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.sql.session.context import CLICKHOUSE
from clickhouse_sim.sql.session.session import Session
from coordinator.clients.local_service import LocalService
from replica.api.commands import DeduplicateInsert, InsertOptions
from replica.api.errors import ClickHouseError
from replica.api.rows import Scan
from replica.protocol.topology import Topology
from replica.server.service.server import ServerConfig
from replica.storage.parts.file_names import FETCH_PREFIX
from replica.storage.runtime.environment import Environment
from tests.remedies.finals import History
from tests.remedies.shortcuts import RememberingViews

TableName = tuple[str, str]
Keys = Counter[int]
"""A multiset of rows. The other columns follow from the key."""

TABLE, IN_DATABASE, DISTRIBUTED = ("default", "t"), ("app", "t"), ("default", "everywhere")
VIEW, TARGET, STORING_VIEW = ("default", "to_keys"), ("default", "keys"), ("default", "storing")
SMALL = ("default", "small")

COLUMNS = "(k UInt64, v String, x Nullable(Int64))"
KEYS = "PARTITION BY k % 2 ORDER BY k"

_FIRST_EXTRA_BLOCK = 100_000


def replicated(name: str) -> str:
    return f"ENGINE = ReplicatedMergeTree('/clickhouse/tables/{{shard}}/{name}', '{{replica}}')"


def server_of(name: str) -> str:
    """Steps name a server by its URL, by shard|replica or by its replica."""
    found = re.search(r"r[0-9]", name)
    return found[0] if found else name


@dataclass
class Rows:
    """The truth about one shard of a table. A key counts once for each event, so equal rows count several times."""

    sent: Keys = field(default_factory=Counter)  # acknowledged or not
    acknowledged: Keys = field(default_factory=Counter)
    destroyed: Keys = field(default_factory=Counter)  # with their last copy, by a fault or before `check` was asked
    doubled: Keys = field(default_factory=Counter)  # the copies that the operator added, or agreed to
    deleted: set[int] = field(default_factory=set)
    optional: set[int] = field(default_factory=set)  # their DELETE may or may not apply
    undeleted: set[int] = field(default_factory=set)  # their DELETE was lost with Keeper, and no disk shows it
    detached: set[int] = field(default_factory=set)  # on purpose
    apart: set[int] = field(default_factory=set)  # each of their events went to another unshared copy of the table

    def written(self) -> Keys:
        """Return the rows that the application expects in the table."""
        found = self.undeleted_among(self.acknowledged)
        return Counter({key: number for key, number in found.items() if key not in self.detached})

    def needed(self) -> Keys:
        return self.written() - self.destroyed

    def undeleted_among(self, keys: Keys) -> Keys:
        """Return those that are events of this shard, and that no DELETE names."""
        named = self.deleted | self.optional
        return Counter({key: number for key, number in (keys & self.sent).items() if key not in named})

    def surplus_in(self, keys: Keys) -> Keys:
        """Return the copies that no event explains."""
        return keys - self.sent - self.doubled


class _Misnamed:
    """Announces an address at which nothing listens."""

    def __init__(self, transfer) -> None:
        self._transfer = transfer

    async def serve(self, source) -> str:
        return f"old-{await self._transfer.serve(source)}"

    def __getattr__(self, name):
        return getattr(self._transfer, name)


class _Guarded:
    """A disk that refuses fetched parts while its server is among the `denied`."""

    def __init__(self, disk, server: str, denied: set[str]) -> None:
        self._disk, self._server, self._denied = disk, server, denied

    async def write_folder(self, path, files, fsync, links=()) -> None:
        if self._server in self._denied and FETCH_PREFIX in path:
            raise PermissionError(errno.EACCES, "Permission denied", path)
        await self._disk.write_folder(path, files, fsync, links)

    def __getattr__(self, name):
        return getattr(self._disk, name)


class Deployment(ShardedCluster):
    """One shard or two, with a table, and maybe a view and a Replicated database.

    The scenario has its own `tape`, so that a seed keeps its layout and faults when the protocol's timing changes.
    The equal rows are drawn from `extra`, and have their own keys.
    """

    def __init__(self, timing: Tape, tape: Tape, extra: Tape, with_database: bool | None = None) -> None:
        self.tape, self.timing, self.extra = tape, timing, extra
        self.has_equal_rows = False
        self.must_lag = False  # when Keeper is lost, one replica lacks rows
        self.misnamed: set[str] = set()
        self.denied: set[str] = set()
        self.wrong_shards: dict[str, str] = {}
        self.other_keepers: dict[str, LocalService] = {}
        shards, replicas = tape.choose("layout", ((1, 2), (1, 3), (2, 2)))
        topology = Topology.uniform(shards, replicas)
        super().__init__(timing, topology, query_engine=RememberingViews())
        drawn = tape.choose("database", (False, True))
        self.with_rows = [TABLE, IN_DATABASE] if with_database or (with_database is None and drawn) else [TABLE]
        self.unshared: set[TableName] = set()  # their copies do not receive each other's mutations
        self.rarely_written: list[TableName] = []  # the workload, the faults and the probes leave them alone
        self.moved_away: dict[str, list[tuple[tuple[str, bytes], ...]]] = defaultdict(list)  # the files of parts
        self.is_keeper_restored = False
        self.others = list(tape.choose("view", ([], [STORING_VIEW], [TARGET, VIEW])))
        # For each target of a view, the table whose keys reach it
        self.targets = {name: TABLE for name in self.others if name != VIEW}
        self.views_of_table = [name for name in self.others if name != TARGET]
        self.lacking_view: tuple[str, TableName] | None = None  # by a fault
        if shards > 1:
            self.others.append(DISTRIBUTED)
        self.rows: dict[tuple[TableName, str], Rows] = defaultdict(Rows)
        self.histories: dict[TableName, History] = {}  # of the tables that are judged by their answers
        self.queued_on: dict[str, set[int]] = defaultdict(set)
        self.failing_mutations: list[str] = []
        self.keeper_lost_at: float | None = None
        self._blocks, self._identifiers = count(), Identifiers()
        self._extra_blocks, self._tokens = count(_FIRST_EXTRA_BLOCK), count()

    @property
    def judged(self) -> list[TableName]:
        """The tables whose rows the judge follows."""
        return [*self.with_rows, *self.rarely_written]

    def ports(self, name: str, environment: Environment) -> Environment:
        if name in self.other_keepers:
            environment.coordinator._service = self.other_keepers[name]
        transfer = _Misnamed(environment.transfer) if name in self.misnamed else environment.transfer
        return replace(environment, transfer=transfer, disk=_Guarded(environment.disk, name, self.denied))

    def config(self, name: str) -> ServerConfig:
        config = super().config(name)
        return replace(config, shard=self.wrong_shards.get(name, config.shard))

    def shard(self, server: str) -> list[str]:
        return [name for name in self.replicas if self.topology.shard_of(name) == self.topology.shard_of(server)]

    def rows_of(self, table: TableName, server: str) -> Rows:
        return self.rows[table, self.topology.shard_of(server)]

    def link(self, server: str) -> Link:
        return Link(self, self.client("operator"), server, self._identifiers)

    async def sql(self, server: str, text: str):
        """Return the rows of a query in the format Values, or else the outcome."""
        result = await self.link(server).run(text, Session(CLICKHOUSE))
        return result.values() if isinstance(result, QueryRows) else result

    async def succeeds(self, server: str, text: str) -> bool:
        try:
            await self.sql(server, text)
        except ClickHouseError:
            return False
        return True

    async def restart(self, server: str) -> None:
        if server in self.world.running:
            await self.world.stop(server)
        self.start(server)
        await self.server(server).started.wait()

    async def create(self) -> None:
        statements = [f"CREATE TABLE t {COLUMNS} {replicated('t')} {KEYS}"]
        if VIEW in self.others:
            statements.append(f"CREATE TABLE keys (k UInt64) {replicated('keys')} ORDER BY k")
            statements.append("CREATE MATERIALIZED VIEW to_keys TO keys AS SELECT k FROM t")
        if DISTRIBUTED in self.others:
            limit = self.tape.choose("limit of the send queue", ("", " SETTINGS bytes_to_throw_insert = 5000"))
            statements.append(
                f"CREATE TABLE everywhere {COLUMNS} ENGINE = Distributed(default, default, t, k){limit}"
            )
        if IN_DATABASE in self.with_rows:
            statements.append("CREATE DATABASE app ENGINE = Replicated('/databases/app', '{shard}', '{replica}')")
        await asyncio.sleep(1)
        for server in self.replicas:
            await self.sql(server, "; ".join(statements))
        if IN_DATABASE in self.with_rows:
            await self.sql("r1", f"CREATE TABLE app.t {COLUMNS} ENGINE = ReplicatedMergeTree {KEYS}")
        if STORING_VIEW in self.others:
            engine = "ENGINE = ReplicatedMergeTree ORDER BY k"
            await self.sql("r1", f"CREATE MATERIALIZED VIEW storing ON CLUSTER default {engine} AS SELECT k FROM t")
        await asyncio.sleep(5)

    async def still_lacks_view(self) -> bool:
        if self.lacking_view:
            server, view = self.lacking_view
            if server in self.world.running:
                rows = (await self.server(server).scan(Scan("system", "tables"))).to_pylist()
                if view in {(row["database"], row["name"]) for row in rows}:
                    self.lacking_view = None
        return self.lacking_view is not None

    async def work(self) -> None:
        """Run the workload of a healthy cluster."""
        async with asyncio.TaskGroup() as group:
            for shard in self.topology.shards:
                group.create_task(self._insert_until_acknowledged(list(shard.replicas)))
            group.create_task(optimize_now_and_again(self.client("merges"), self.timing, self.replicas, 2, 4))
            group.create_task(self._create_and_drop())
        await self.insert_everywhere()
        await self.delete_some(self.tape.choose("server", self.replicas), TABLE)
        await asyncio.sleep(20)

    async def _insert_until_acknowledged(self, replicas: list[str]) -> None:
        numbers, history = [next(self._blocks) for _ in range(4)], InsertHistory()
        blocks = range(numbers[0], numbers[-1] + 1)
        client = self.client(f"client-{replicas[0]}")
        await insert_blocks(client, self.timing, replicas, blocks, 2, history, rows_twice=False, quorums=NO_QUORUM)
        rows, keys = self.rows_of(TABLE, replicas[0]), [key for number in blocks for key in keys_of(number)]
        rows.sent.update(keys)
        rows.acknowledged.update(keys)

    async def _create_and_drop(self) -> None:
        for number in range(3):
            if IN_DATABASE in self.with_rows and self.timing.choose("in the database", (True, False)):
                name, servers, engine = f"app.brief{number}", ["r1"], "ENGINE = ReplicatedMergeTree"
            else:
                name, servers, engine = f"brief{number}", self.replicas, replicated(f"brief{number}")
            for statement in (f"CREATE TABLE {name} (k UInt8) {engine} ORDER BY k", f"DROP TABLE {name} SYNC"):
                for server in servers:
                    await self.sql(server, statement)
                await asyncio.sleep(self.timing.choose("pause between statements", (0.01, 0.1, 0.3, 1)))

    async def insert(self, server: str, table: TableName) -> str:
        """Send a new block once. Return the error, or "" if it was acknowledged."""
        return await self.send(server, table, keys_of(next(self._blocks)), InsertOptions())

    def extra_block(self) -> Sequence[int]:
        """Return new keys, which the workload neither inserts nor deletes."""
        return keys_of(next(self._extra_blocks))

    async def insert_event(self, server: str, table: TableName, keys: Sequence[int]) -> None:
        """Send rows that must be stored even if the table has equal ones."""
        with_token = InsertOptions(insert_deduplication_token=f"event-{next(self._tokens)}")
        without = InsertOptions(insert_deduplicate=False, deduplicate_insert=DeduplicateInsert.DISABLE)
        await self.send(server, table, keys, self.extra.choose("deduplication", (without, with_token)))

    async def insert_copies(self, servers: Sequence[str], table: TableName) -> None:
        """Send one event to each of these unshared copies of a table."""
        keys, rows = self.extra_block(), self.rows_of(table, servers[0])
        for server in servers:
            await self.send(server, table, keys, InsertOptions())
        for key in keys:
            rows.sent[key] = rows.acknowledged[key] = 1

    async def insert_row(self, server: str, table: TableName, partition: int) -> None:
        await self.send(server, table, [self.extra_block()[partition]], InsertOptions())

    async def send(self, server: str, table: TableName, keys: Sequence[int], options: InsertOptions) -> str:
        """Return the error, or "" if the insert was acknowledged."""
        if table == DISTRIBUTED:
            self.queued_on[server].update(keys)
            truths = [self.rows_of(TABLE, self.topology.shards[key % 2].replicas[0]) for key in keys]
        else:
            truths = [self.rows_of(table, server)] * len(keys)
        for key, rows in zip(keys, truths, strict=True):
            rows.sent[key] += 1
        try:
            outcome = await self.client("client").insert(server, table[1], options, rows_of(keys), database=table[0])
            error = str(outcome.failure() or "")
        except ClickHouseError as refusal:
            error = str(refusal)
        if not error:
            for key, rows in zip(keys, truths, strict=True):
                rows.acknowledged[key] += 1
        return error

    async def insert_everywhere(self) -> dict[tuple[str, TableName], str]:
        """Insert into each table on each running server, and return the errors."""
        tables = [*self.with_rows, *{DISTRIBUTED} & {*self.others}]
        errors = {
            (server, table): await self.insert(server, table) for server in self.world.running for table in tables
        }
        return {place: error for place, error in errors.items() if error}

    async def delete_some(self, server: str, table: TableName) -> None:
        """Submit a valid mutation. It leaves the other row of each block and partition, which shows that it ran."""
        rows = self.rows_of(table, server)
        queued = set().union(*self.queued_on.values())
        present = rows.acknowledged.keys() - rows.deleted - rows.detached - queued
        candidates = sorted(key for key in present if key % 4 < 2 and key < keys_of(_FIRST_EXTRA_BLOCK).start)
        if not candidates:
            return
        keys = {self.tape.choose("row to delete", candidates) for _ in range(2)}
        statement = f"ALTER TABLE {'.'.join(table)} DELETE WHERE k IN ({', '.join(map(str, sorted(keys)))})"
        is_submitted = await self.succeeds(server, f"SET distributed_ddl_task_timeout = 10; {statement}")
        is_certain = is_submitted and not self.is_keeper_restored and table not in self.unshared
        (rows.deleted if is_certain else rows.optional).update(keys)

    async def optimize(self, server: str, table: TableName) -> None:
        with suppress(ClickHouseError):
            await self.sql(
                server, f"SET distributed_ddl_task_timeout = 10, alter_sync = 0; OPTIMIZE TABLE {'.'.join(table)}"
            )
