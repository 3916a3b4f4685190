"""Simulates a Replicated database: concurrent DDL and inserts, while a replica joins, leaves or is restored."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from uuid import UUID

import pyarrow as pa

from clickhouse_sim.simulation.faults.at_a_moment import CRASH, FULL_DISK, SESSION_LOSS, AtAMoment
from clickhouse_sim.simulation.faults.injection import Faults
from clickhouse_sim.simulation.faults.kinds import Scene
from clickhouse_sim.simulation.harness.client import LONGEST_WAY_SECONDS, SimulatedClient
from clickhouse_sim.simulation.harness.database import DATABASE, ZNODES, DatabaseCluster, command_of, replicated
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.report import run_fields
from clickhouse_sim.simulation.harness.run import heal, pause, prepared
from clickhouse_sim.simulation.properties.clean_shutdown import check_stops
from clickhouse_sim.simulation.properties.database_log import RESTORED, DatabaseLog, Row
from clickhouse_sim.simulation.properties.no_unhandled_exception import run_checked
from clickhouse_sim.simulation.runners.ddl_queue import DdlReport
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


def simulate_database(
    seed: int, plan: DatabasePlan, *, tape: Tape | None = None, recording: Recording | None = None
) -> DdlReport:
    """Run a seed, or replay the tape. Raises PropertyBroken, DidNotConverge or SimulationError."""
    return run_checked(*prepared(_Run, seed, plan, tape, recording))


class _Run:
    def __init__(self, tape: Tape, plan: DatabasePlan, recording: Recording | None) -> None:
        self._tape = tape
        self._plan = plan
        self._log = log = DatabaseLog()
        topology = Topology(_LAYOUTS[tape.choose("shards", (1, 2))])
        self._cluster = log.cluster = cluster = DatabaseCluster(
            tape, topology, recording=recording, follow=log.follow
        )
        self._faults = Faults.of_shards(cluster, tape, plan.longest_down_seconds)
        scene = Scene(cluster.world, tape, cluster.replicas, cluster.start, cluster.client_behavior)
        self._strikes = [
            AtAMoment(scene, strike, name, 8, (0, 0.002, 0.01, 0.03)) for name, strike in _STRIKES.items()
        ]
        log.on_step = lambda server: tape.choose("fault in a statement", self._strikes).comes(server)
        if recording is not None:
            recording.course = lambda: self._faults.course(+log.seen)
        settings = {"logs_to_keep": tape.choose("logs_to_keep", ("1000", "2", "5"))}
        self._joining = CreateReplicatedDatabase(
            DATABASE, if_not_exists=True, zookeeper_path=ZNODES.root, settings=settings
        )
        self._restores = tape.choose("a replica is dropped and restored", (False, False, False, True))
        # As in ClickHouse, a restored replica keeps a detached table that the others have attached and dropped.
        self._of_table = _OF_TABLE if self._restores else (*_OF_TABLE, _DETACH)
        self._engines: tuple[str, ...] = _ENGINES
        self._creating: set[int] = set()  # the clients that wait for the CREATE of a replicated table
        self._uuids, self._keys = count(1), count(1)
        self._acknowledged: list[str] = []

    async def run(self, seed: int) -> DdlReport:
        plan, cluster, faults = self._plan, self._cluster, self._faults
        await cluster.execute_everywhere(command_of("CREATE TABLE default.source (k UInt64) ENGINE = Memory"))
        for name in (name for name in cluster.replicas if name != _VISITOR):
            await cluster.client("operator").execute_until_done(name, self._joining)
        workloads = [self._visit(), *map(self._submit, range(plan.clients))]
        await cluster.run_under(self, plan.faults, plan.pause_seconds, workloads)
        await asyncio.sleep(_CLEANUP_SECONDS)
        await cluster.converge()
        await self._attach_all()
        await self._log.check_at_rest()
        faults.seen.update({strike.name: strike.seen for strike in self._strikes if strike.seen})
        seen, reached = dict(sorted(faults.seen.items())), dict(sorted((+self._log.seen).items()))
        report = DdlReport(*run_fields(seed, cluster.world), seen, faults.enabled, self._acknowledged, reached)
        await check_stops(cluster.world)
        return report

    async def inject(self, count: int, pause_seconds: int) -> None:
        await pause(self._tape, pause_seconds)  # for the first tables
        await self._faults.inject(count, pause_seconds)

    def heal(self) -> None:
        heal(self._faults, *self._strikes)

    async def _attach_all(self) -> None:
        """Bring the detached tables and their rows into the final check."""
        cluster = self._cluster
        for name in cluster.replicas:
            while detached := cluster.server(name).replicated_databases[DATABASE].local.detached():
                await cluster.client("operator").execute(name, replicated(_ATTACH.format(table=min(detached))))
                await cluster.converge()

    async def _visit(self) -> None:
        operator = self._cluster.client("operator")
        await pause(self._tape, self._tape.choose("latest join", (1, 10)))
        await operator.execute_until_done(_VISITOR, self._joining)
        if self._restores:
            await pause(self._tape, 10)
            await self._drop_and_restore(operator)
        elif self._tape.choose("a replica leaves", (False, False, True)):
            await pause(self._tape, 10)
            # As in ClickHouse, a table needs manual repair if its only replica that is not lost is dropped.
            self._engines = ("MergeTree",)
            await asyncio.sleep(1)
            if not self._creating and self._log.has_cloned_all("r2"):
                await self._leave(operator)
            self._engines = _ENGINES
            await operator.execute_until_done(_VISITOR, self._joining)

    async def _drop_and_restore(self, operator: SimulatedClient) -> None:
        network, stored = self._cluster.world.network, self._log.znodes
        znodes = DatabaseZnodes(ZNODES.root, f"{self._cluster.config(_VISITOR).shard}|{_VISITOR}")
        while znodes.replica in stored:
            network.cut(_VISITOR, COORDINATOR)  # only an inactive replica can be dropped
            if not await operator.try_execute("r1", DropDatabaseReplica(znodes.name, DATABASE)):
                await asyncio.sleep(LONGEST_WAY_SECONDS)
        network.heal(_VISITOR, COORDINATOR)
        while znodes.replica not in stored:
            await pause(self._tape, 10)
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
        client, tape = self._cluster.client(f"c{number}"), self._tape
        for _ in range(self._plan.statements):
            await pause(tape, tape.choose("pace", (1, self._plan.pause_seconds)), "pause before a DDL statement")
            server = tape.choose("replica", self._cluster.world.running or self._cluster.replicas)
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
        """Races, and names of columns and tables that are taken or missing, make some fail on the initiator."""
        tape, model = self._tape, self._log.model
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
        if (table := self._cluster.definitions(server).get(name)) is None:
            return
        key, worker = next(self._keys), self._cluster.server(server).replicated_databases[DATABASE]
        self._log.rows[key] = Row(server, table.uuid, worker.position)
        with suppress(ClickHouseError):
            block = pa.table({"k": pa.array([key], pa.uint64())})
            outcome = await client.insert(server, name, InsertOptions(), block, database=DATABASE)
            if not outcome.failure() and self._cluster.definitions(server).get(name) == table:
                return
        self._log.rows.pop(key, None)  # it may be in no table, or in another one
