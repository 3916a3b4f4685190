"""A simulated cluster with a random layout and workload, and the inserts and deletes that it acknowledged."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import count

from clickhouse_sim.simulation.harness.sharded import ShardedCluster
from clickhouse_sim.simulation.model.client_history import InsertHistory, block_of, keys_of
from clickhouse_sim.simulation.rehearsal.statements import Identifiers
from clickhouse_sim.simulation.scenarios.sql import Link
from clickhouse_sim.simulation.workloads.inserts import NO_QUORUM, insert_blocks
from clickhouse_sim.simulation.workloads.operator import optimize_now_and_again
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.sql.session import Session
from clickhouse_sim.sql.view_select import ViewEngine
from replica.api.commands import InsertOptions
from replica.api.errors import ClickHouseError
from replica.protocol.topology import Topology
from replica.runtime.environment import Environment

TableName = tuple[str, str]

TABLE, IN_DATABASE, DISTRIBUTED = ("default", "t"), ("app", "t"), ("default", "everywhere")
VIEW, TARGET, STORING_VIEW = ("default", "to_keys"), ("default", "keys"), ("default", "storing")

_COLUMNS = "(k UInt64, v String, x Nullable(Int64))"
_KEYS = "PARTITION BY k % 2 ORDER BY k"


def _engine(name: str) -> str:
    return f"ENGINE = ReplicatedMergeTree('/clickhouse/tables/{{shard}}/{name}', '{{replica}}')"


@dataclass
class Rows:
    """The keys of one shard of a table. Those that are `optional` may be there or not."""

    acknowledged: set[int] = field(default_factory=set)
    deleted: set[int] = field(default_factory=set)
    optional: set[int] = field(default_factory=set)
    destroyed: set[int] = field(default_factory=set)  # by a fault, with their last copy
    undeleted: set[int] = field(default_factory=set)  # their DELETE was lost with Keeper, and no disk shows it


class _Misnamed:
    """Announces an address at which nothing listens."""

    def __init__(self, transfer) -> None:
        self._transfer = transfer

    async def serve(self, source) -> str:
        return f"old-{await self._transfer.serve(source)}"

    def __getattr__(self, name):
        return getattr(self._transfer, name)


class Deployment(ShardedCluster):
    """One shard or two, with a table, and maybe a view and a Replicated database.

    The scenario has its own `tape`, so that a seed keeps its layout and faults when the protocol's timing changes.
    """

    def __init__(self, timing: Tape, tape: Tape) -> None:
        self.tape, self.timing = tape, timing
        self.misnamed: set[str] = set()
        shards, replicas = tape.choose("layout", ((1, 2), (1, 3), (2, 2)))
        super().__init__(timing, Topology.uniform(shards, replicas), query_engine=ViewEngine())
        self.with_rows = [TABLE, *tape.choose("database", ([], [IN_DATABASE]))]
        self.others = [*tape.choose("view", ([], [STORING_VIEW], [TARGET, VIEW])), *[DISTRIBUTED] * (shards > 1)]
        self.rows: dict[tuple[TableName, str], Rows] = defaultdict(Rows)
        self.queued_on: dict[str, set[int]] = defaultdict(set)
        self.failing_mutations: list[str] = []
        self.keeper_lost_at: float | None = None
        self._blocks, self._identifiers = count(), Identifiers()

    def ports(self, name: str, environment: Environment) -> Environment:
        return (
            replace(environment, transfer=_Misnamed(environment.transfer)) if name in self.misnamed else environment
        )

    def shard(self, server: str) -> list[str]:
        return [name for name in self.replicas if self.topology.shard_of(name) == self.topology.shard_of(server)]

    def rows_of(self, table: TableName, server: str) -> Rows:
        return self.rows[table, self.topology.shard_of(server)]

    async def sql(self, server: str, text: str):
        link = Link(self, self.client("operator"), server, self._identifiers)
        return await link.run(text, Session())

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
        statements = [f"CREATE TABLE t {_COLUMNS} {_engine('t')} {_KEYS}"]
        if VIEW in self.others:
            statements.append(f"CREATE TABLE keys (k UInt64) {_engine('keys')} ORDER BY k")
            statements.append("CREATE MATERIALIZED VIEW to_keys TO keys AS SELECT k FROM t")
        if DISTRIBUTED in self.others:
            limit = self.tape.choose("limit of the send queue", ("", " SETTINGS bytes_to_throw_insert = 5000"))
            statements.append(
                f"CREATE TABLE everywhere {_COLUMNS} ENGINE = Distributed(default, default, t, k){limit}"
            )
        if IN_DATABASE in self.with_rows:
            statements.append("CREATE DATABASE app ENGINE = Replicated('/databases/app', '{shard}', '{replica}')")
        await asyncio.sleep(1)
        for server in self.replicas:
            await self.sql(server, "; ".join(statements))
        if IN_DATABASE in self.with_rows:
            await self.sql("r1", f"CREATE TABLE app.t {_COLUMNS} ENGINE = ReplicatedMergeTree {_KEYS}")
        if STORING_VIEW in self.others:
            engine = "ENGINE = ReplicatedMergeTree ORDER BY k"
            await self.sql("r1", f"CREATE MATERIALIZED VIEW storing ON CLUSTER default {engine} AS SELECT k FROM t")
        await asyncio.sleep(5)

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
        self.rows_of(TABLE, replicas[0]).acknowledged.update(key for number in blocks for key in keys_of(number))

    async def _create_and_drop(self) -> None:
        for number in range(3):
            if IN_DATABASE in self.with_rows and self.timing.choose("in the database", (True, False)):
                name, servers, engine = f"app.brief{number}", ["r1"], "ENGINE = ReplicatedMergeTree"
            else:
                name, servers, engine = f"brief{number}", self.replicas, _engine(f"brief{number}")
            for statement in (f"CREATE TABLE {name} (k UInt8) {engine} ORDER BY k", f"DROP TABLE {name} SYNC"):
                for server in servers:
                    await self.sql(server, statement)
                await asyncio.sleep(self.timing.choose("pause between statements", (0.01, 0.1, 0.3, 1)))

    async def insert(self, server: str, table: TableName) -> str:
        """Send a new block once. Return the error, or "" if it was acknowledged."""
        number, error = next(self._blocks), ""
        try:
            outcome = await self.client("client").insert(
                server, table[1], InsertOptions(), block_of(number), database=table[0]
            )
            error = str(outcome.failure() or "")
        except ClickHouseError as refusal:
            error = str(refusal)
        for key in keys_of(number):
            if table == DISTRIBUTED:
                rows = self.rows_of(TABLE, self.topology.shards[key % 2].replicas[0])
                self.queued_on[server].add(key)
            else:
                rows = self.rows_of(table, server)
            (rows.optional if error else rows.acknowledged).add(key)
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
        candidates = sorted(key for key in rows.acknowledged - rows.deleted - queued if key % 4 < 2)
        if not candidates:
            return
        keys = {self.tape.choose("row to delete", candidates) for _ in range(2)}
        statement = f"ALTER TABLE {'.'.join(table)} DELETE WHERE k IN ({', '.join(map(str, sorted(keys)))})"
        is_submitted = await self.succeeds(server, f"SET distributed_ddl_task_timeout = 10; {statement}")
        (rows.deleted if is_submitted else rows.optional).update(keys)

    async def optimize(self, server: str, table: TableName) -> None:
        with suppress(ClickHouseError):
            await self.sql(
                server, f"SET distributed_ddl_task_timeout = 10, alter_sync = 0; OPTIMIZE TABLE {'.'.join(table)}"
            )
