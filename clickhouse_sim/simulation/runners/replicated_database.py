"""The workload of a Replicated database: concurrent DDL and inserts, while a replica joins, leaves or is restored."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from uuid import UUID

import pyarrow as pa

from clickhouse_sim.simulation.faults.at_a_moment import CRASH, FULL_DISK, SESSION_LOSS, AtAMoment
from clickhouse_sim.simulation.faults.injection import Faults
from clickhouse_sim.simulation.harness.client import LONGEST_WAY_SECONDS, SimulatedClient
from clickhouse_sim.simulation.harness.database import DATABASE, ZNODES, DatabaseCluster, command_of, replicated
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.waiting import pause
from clickhouse_sim.simulation.harness.workload import Client, Result
from clickhouse_sim.simulation.properties.database_log import RESTORED, DatabaseLog, Row
from clickhouse_sim.simulation.runners.cluster_workload import ShardedWorkload
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.simulation.world.world import COORDINATOR
from replica.api.commands import (
    CreateReplicatedDatabase,
    DropDatabase,
    DropDatabaseReplica,
    InsertOptions,
    RestoreDatabaseReplica,
)
from replica.api.errors import ClickHouseError, DatabaseNotEmpty
from replica.cluster.database.znodes import DatabaseZnodes
from replica.protocol.plurals import counted
from replica.protocol.topology import Shard, Topology

_STRIKES = {
    "crash during a database statement": CRASH,
    "full disk during a database statement": FULL_DISK,
    "expired session during a database statement": SESSION_LOSS,
}
_LAYOUTS = {1: (Shard(("r1", "r2", "r3")),), 2: (Shard(("r1",)), Shard(("r2", "r3")))}
_VISITOR = "r3"
_CLEANUP_SECONDS = 15  # longer than the backoff of a removal of znodes
_NAMES = ("a", "b")
_ENGINES = ("ReplicatedMergeTree", "ReplicatedMergeTree", "MergeTree")
_BODY = "UUID '{uuid}' (k UInt64) ENGINE = {engine} ORDER BY k"
_CREATE = f"CREATE TABLE {{table}} {_BODY}"
_OF_FREE_NAME = (_CREATE, _CREATE, f"CREATE MATERIALIZED VIEW {{table}} {_BODY} AS SELECT k FROM default.source")
_ATTACH = "ATTACH TABLE {table}"
_OF_TABLE = (
    *("ALTER TABLE {table} ADD COLUMN {column} UInt8",) * 3,
    "ALTER TABLE {table} DROP COLUMN {column}",
    "ALTER TABLE {table} COMMENT COLUMN k '{number}'",
    "ALTER TABLE {table} MODIFY COMMENT '{number}'",
    "ALTER TABLE {table} MODIFY SETTING merge_with_ttl_timeout = {number}",
    f"CREATE OR REPLACE TABLE {{table}} {_BODY}",
    "DROP TABLE {table} SYNC",
    "RENAME TABLE {table} TO {other}",
    "EXCHANGE TABLES {table} AND {other}",
    "TRUNCATE TABLE {table}",
)
_DETACH = "DETACH TABLE {table} PERMANENTLY"


@dataclass(frozen=True, slots=True)
class DatabasePlan:
    """Each client sends `statements` DDL statements, and an insert after some of them."""

    clients: int = 2
    statements: int = 8
    pause_seconds: int = 5
    faults: int = 5
    longest_down_seconds: int = 20


class DatabaseWorkload(ShardedWorkload[DatabasePlan]):
    cluster: DatabaseCluster

    def __init__(self, tape: Tape, plan: DatabasePlan, recording: Recording | None) -> None:
        super().__init__(tape, plan, recording)
        self._log = DatabaseLog()
        self._engines: tuple[str, ...] = _ENGINES
        self._creating: set[int] = set()  # the clients that wait for the CREATE of a replicated table
        self._uuids, self._keys = count(1), count(1)
        self._acknowledged: list[str] = []

    async def setup(self) -> None:
        tape, log = self.tape, self._log
        topology = Topology(_LAYOUTS[tape.choose("shards", (1, 2))])
        self.cluster = log.cluster = DatabaseCluster(tape, topology, recording=self.recording, follow=log.follow)
        self.faults = Faults(self.scene(), self.plan.longest_down_seconds)
        self._strikes = [
            AtAMoment(self.scene(), strike, name, 8, (0, 0.002, 0.01, 0.03)) for name, strike in _STRIKES.items()
        ]
        self.triggered += self._strikes
        log.on_step = lambda server: tape.choose("fault in a statement", self._strikes).comes(server)

        settings = {"logs_to_keep": tape.choose("logs_to_keep", ("1000", "2", "5"))}
        self._joining = CreateReplicatedDatabase(
            DATABASE, if_not_exists=True, zookeeper_path=ZNODES.root, settings=settings
        )
        self._restores = tape.choose("a replica is dropped and restored", (False, False, False, True))
        # As in ClickHouse, a restored replica keeps a detached table that the others have attached and dropped.
        self._of_table = _OF_TABLE if self._restores else (*_OF_TABLE, _DETACH)
        await self.cluster.execute_everywhere(command_of("CREATE TABLE default.source (k UInt64) ENGINE = Memory"))
        for name in self.cluster.replicas:
            if name != _VISITOR:
                await self.cluster.client("operator").execute_until_done(name, self._joining)

    def clients(self) -> list[Client]:
        return [self._visit(), *map(self._submit, range(self.plan.clients))]

    async def inject_faults(self, clients: list[asyncio.Task[None]]) -> None:
        await pause(self.tape, self.plan.pause_seconds)  # lets the clients create their first tables
        await super().inject_faults(clients)

    async def check(self) -> Result:
        await asyncio.sleep(_CLEANUP_SECONDS)
        await self.cluster.converge()
        await self._attach_all()
        await self._log.check_at_rest()
        self.faults.seen.update({strike.name: strike.seen for strike in self._strikes if strike.seen})
        summary = f"{counted(len(self._acknowledged), 'DDL statement')} acknowledged"
        return Result(summary, {"acknowledged": self._acknowledged})

    def reached(self) -> Mapping[str, int]:
        return {state: times for state, times in self._log.seen.items() if times > 0}

    async def _attach_all(self) -> None:
        """Bring the detached tables and their rows into the final check."""
        cluster = self.cluster
        for name in cluster.replicas:
            while detached := cluster.server(name).replicated_databases[DATABASE].local.detached():
                await cluster.client("operator").execute(name, replicated(_ATTACH.format(table=min(detached))))
                await cluster.converge()

    async def _visit(self) -> None:
        """Join the database late with one replica, which may then be dropped and restored, or leave and return."""
        operator = self.cluster.client("operator")
        await pause(self.tape, self.tape.choose("latest join", (1, 10)))
        await operator.execute_until_done(_VISITOR, self._joining)
        if self._restores:
            await pause(self.tape, 10)
            await self._drop_and_restore(operator)
        elif self.tape.choose("a replica leaves", (False, False, True)):
            await pause(self.tape, 10)
            # As in ClickHouse, a table needs manual repair if its only replica that is not lost is dropped.
            self._engines = ("MergeTree",)
            await asyncio.sleep(1)
            if not self._creating and self._log.has_cloned_all("r2"):
                await self._leave(operator)
            self._engines = _ENGINES
            await operator.execute_until_done(_VISITOR, self._joining)

    async def _drop_and_restore(self, operator: SimulatedClient) -> None:
        network, stored = self.world.network, self._log.znodes
        znodes = DatabaseZnodes(ZNODES.root, f"{self.cluster.config(_VISITOR).shard}|{_VISITOR}")
        while znodes.replica in stored:
            network.cut(_VISITOR, COORDINATOR)  # only an inactive replica can be dropped
            if not await operator.try_execute("r1", DropDatabaseReplica(znodes.name, DATABASE)):
                await asyncio.sleep(LONGEST_WAY_SECONDS)
        network.heal(_VISITOR, COORDINATOR)
        while znodes.replica not in stored:
            await pause(self.tape, 10)
            await operator.try_execute(_VISITOR, RestoreDatabaseReplica(DATABASE))
        self._log.seen[RESTORED] += 1

    async def _leave(self, operator: SimulatedClient) -> None:
        while True:
            try:
                await operator.execute(_VISITOR, DropDatabase(DATABASE, if_exists=True))
                self._log.forget_rows(lambda row: row.server == _VISITOR)
                return
            except DatabaseNotEmpty:  # it has a detached table
                return
            except ClickHouseError:
                await asyncio.sleep(LONGEST_WAY_SECONDS)

    async def _submit(self, number: int) -> None:
        client, tape = self.cluster.client(f"c{number}"), self.tape
        for _ in range(self.plan.statements):
            await pause(tape, tape.choose("pace", (1, self.plan.pause_seconds)), "pause before a DDL statement")
            server = tape.choose("replica", self.world.running or self.cluster.replicas)
            table = tape.choose("table", (_NAMES[0], *_NAMES))
            if "ReplicatedMergeTree" in (statement := self._statement(table)):
                self._creating.add(number)
            with suppress(ClickHouseError):
                [queued] = await client.execute(server, replicated(statement, timeout=5))
                self._log.acknowledged(queued["task"])
                self._acknowledged.append(queued["task"])
            self._creating.discard(number)
            if tape.choose("an insert follows", (False, False, True)):
                await self._insert(client, server, table)

    def _statement(self, table: str) -> str:
        """Draw a statement for the table. Races, and names that are taken or missing, make some fail on purpose."""
        tape, model = self.tape, self._log.model
        texts: tuple[str, ...]
        if table in model.tables:
            texts = self._of_table
        elif table in model.detached:
            texts = (*_OF_FREE_NAME, *(_ATTACH,) * 6)
        else:
            texts = _OF_FREE_NAME
        text = tape.choose("statement", texts)
        return text.format(
            table=table,
            other=tape.choose("other table", [name for name in (*_NAMES, "c") if name != table]),
            uuid=UUID(int=next(self._uuids), version=4) if "{uuid}" in text else "",
            engine=tape.choose("engine", self._engines),
            column=tape.choose("column", ("x", "y")),
            number=tape.choose("value", (1, 2, 3)),
        )

    async def _insert(self, client: SimulatedClient, server: str, name: str) -> None:
        if (table := self.cluster.definitions(server).get(name)) is None:
            return
        key, worker = next(self._keys), self.cluster.server(server).replicated_databases[DATABASE]
        self._log.rows[key] = Row(server, table.uuid, worker.position)
        with suppress(ClickHouseError):
            block = pa.table({"k": pa.array([key], pa.uint64())})
            outcome = await client.insert(server, name, InsertOptions(), block, database=DATABASE)
            if not outcome.failure() and self.cluster.definitions(server).get(name) == table:
                return
        self._log.rows.pop(key, None)  # it may be in no table, or in another one
