"""The workload of a KeeperMap table that clients on several replicas use as a lock.

Meanwhile an operator creates and drops other tables with the same path, which must leave the rows alone.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, replace

import pyarrow as pa

from clickhouse_sim.simulation.faults.injection import Faults
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.waiting import (
    CONVERGENCE_SECONDS,
    pause,
    within,
)
from clickhouse_sim.simulation.harness.workload import Client, Result
from clickhouse_sim.simulation.model.standard_table import TABLE
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.runners.cluster_workload import ClusterWorkload
from clickhouse_sim.simulation.world.tape import Tape
from replica.api.commands import ColumnDefinition, Command, CreateSpecialTable, DropTable, InsertOptions
from replica.api.errors import ClickHouseError
from replica.api.rows import Scan
from replica.protocol.plurals import counted

ONE_OWNER = INVARIANTS.add("a strict KeeperMap insert owns its key")

_REPLICAS = ("r1", "r2", "r3")
_LOCKS = CreateSpecialTable(
    "default",
    "locks",
    (ColumnDefinition("k", "UInt64"), ColumnDefinition("owner", "UInt64")),
    if_not_exists=True,
    engine="KeeperMap",
    clauses="KeeperMap('/locks') PRIMARY KEY k",
    arguments={"path": "/locks", "keys_limit": "0", "key": "k"},
)


@dataclass(frozen=True, slots=True)
class KeeperMapPlan:
    """Each client tries to take every key, in order."""

    clients: int = 3
    keys: int = 15
    pause_seconds: int = 4
    faults: int = 20
    longest_down_seconds: int = 15


class KeeperMapWorkload(ClusterWorkload[KeeperMapPlan]):
    def __init__(self, tape: Tape, plan: KeeperMapPlan, recording: Recording | None) -> None:
        super().__init__(tape, plan, recording)
        self._won: list[tuple[int, int]] = []  # each key with a client whose insert of it succeeded

    async def setup(self) -> None:
        self.cluster = SimulatedCluster(self.tape, _REPLICAS, "t", TABLE, recording=self.recording)
        for replica in _REPLICAS:
            await self.cluster.client("operator").execute_until_done(replica, _LOCKS)
        self.faults = Faults(self.scene(), self.plan.longest_down_seconds)

    def clients(self) -> list[Client]:
        return [*map(self._lock, range(self.plan.clients)), self._create_and_drop()]

    async def check(self) -> Result:
        for replica in _REPLICAS:
            owners = await within(CONVERGENCE_SECONDS, self._owners(replica), f"{replica} cannot read the table")
            for key, client in self._won:
                if owners.get(key) != client:
                    raise PropertyBroken(ONE_OWNER, f"c{client} won key {key}, but {replica} has {owners.get(key)}")
        return Result(f"{counted(len(self._won), 'lock')} acknowledged", {"acknowledged": dict(self._won)})

    async def _lock(self, number: int) -> None:
        client, strict = self.cluster.client(f"c{number}"), InsertOptions(keeper_map_strict_mode=True)
        for key in range(self.plan.keys):
            await pause(self.tape, self.plan.pause_seconds, "pause before a lock")
            replica, row = self.tape.choose("replica", _REPLICAS), pa.table({"k": [key], "owner": [number]})
            with suppress(ClickHouseError):
                await client.insert(replica, _LOCKS.table, strict, row)
                self._won.append((key, number))

    async def _create_and_drop(self) -> None:
        client = self.cluster.client("operator")
        statements: list[Command] = [replace(_LOCKS, table="other"), DropTable("default", "other")]
        for _ in range(self.plan.keys):
            await pause(self.tape, self.plan.pause_seconds)
            command = self.tape.choose("statement", statements)
            await client.try_execute(self.tape.choose("replica", _REPLICAS), command)

    async def _owners(self, replica: str) -> dict[int, int]:
        while True:
            await asyncio.sleep(60)  # for new sessions, and for a lagging follower
            with suppress(ClickHouseError):
                rows = await self.cluster.server(replica).scan(Scan(*_LOCKS.name))
                return {row["k"]: row["owner"] for row in rows.to_pylist()}
