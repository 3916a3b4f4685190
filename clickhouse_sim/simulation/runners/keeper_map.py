"""Runs one simulation of a KeeperMap table that clients on several replicas use as a lock.

Meanwhile an operator creates and drops other tables with the same path, which must leave the rows alone.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, replace

import pyarrow as pa

from clickhouse_sim.simulation.faults.injection import Faults
from clickhouse_sim.simulation.faults.kinds import Scene
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.report import RunReport, run_fields
from clickhouse_sim.simulation.harness.run import CONVERGENCE_SECONDS, heal, pause, prepared, wait_for_clients, within
from clickhouse_sim.simulation.model.standard_table import TABLE
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.clean_shutdown import check_stops
from clickhouse_sim.simulation.properties.no_unhandled_exception import run_checked
from clickhouse_sim.simulation.world.tape import Tape
from replica.api.commands import ColumnDefinition, Command, CreateSpecialTable, DropTable, InsertOptions
from replica.api.errors import ClickHouseError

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


@dataclass(frozen=True, slots=True)
class KeeperMapReport(RunReport):
    """`acknowledged` has the client whose insert of each key succeeded."""

    faults: dict[str, int]
    rates: dict[str, int]
    acknowledged: dict[int, int]
    sometimes: dict[str, int]


def simulate_keeper_map(
    seed: int, plan: KeeperMapPlan, *, tape: Tape | None = None, recording: Recording | None = None
) -> KeeperMapReport:
    """Run a seed, or replay the tape. Raises PropertyBroken, DidNotConverge or SimulationError."""
    return run_checked(*prepared(_Run, seed, plan, tape, recording))


class _Run:
    def __init__(self, tape: Tape, plan: KeeperMapPlan, recording: Recording | None) -> None:
        self._tape = tape
        self._plan = plan
        self._recording = recording
        self._won: list[tuple[int, int]] = []

    async def run(self, seed: int) -> KeeperMapReport:
        plan = self._plan
        self._cluster = cluster = SimulatedCluster(self._tape, _REPLICAS, "t", TABLE, recording=self._recording)
        for replica in _REPLICAS:
            await cluster.client("operator").execute_until_done(replica, _LOCKS)
        scene = Scene(cluster.world, self._tape, list(_REPLICAS), cluster.start, cluster.client_behavior)
        faults = Faults(scene, plan.longest_down_seconds)
        if self._recording is not None:
            self._recording.course = lambda: faults.course({})
        async with asyncio.TaskGroup() as group:
            working = [group.create_task(self._lock(number)) for number in range(plan.clients)]
            working.append(group.create_task(self._create_and_drop()))
            await faults.inject(plan.faults, plan.pause_seconds)
            heal(faults)
            await wait_for_clients(working, 3600)
        for replica in _REPLICAS:
            owners = await within(CONVERGENCE_SECONDS, self._owners(replica), f"{replica} cannot read the table")
            for key, client in self._won:
                if owners.get(key) != client:
                    raise PropertyBroken(ONE_OWNER, f"c{client} won key {key}, but {replica} has {owners.get(key)}")
        seen = dict(sorted(faults.seen.items()))
        report = KeeperMapReport(*run_fields(seed, cluster.world), seen, faults.enabled, dict(self._won), {})
        await check_stops(cluster.world)
        return report

    async def _lock(self, number: int) -> None:
        client, strict = self._cluster.client(f"c{number}"), InsertOptions(keeper_map_strict_mode=True)
        for key in range(self._plan.keys):
            await pause(self._tape, self._plan.pause_seconds, "pause before a lock")
            replica, row = self._tape.choose("replica", _REPLICAS), pa.table({"k": [key], "owner": [number]})
            with suppress(ClickHouseError):
                await client.insert(replica, _LOCKS.table, strict, row)
                self._won.append((key, number))

    async def _create_and_drop(self) -> None:
        client = self._cluster.client("operator")
        statements: list[Command] = [replace(_LOCKS, table="other"), DropTable("default", "other")]
        for _ in range(self._plan.keys):
            await pause(self._tape, self._plan.pause_seconds)
            command = self._tape.choose("statement", statements)
            await client.try_execute(self._tape.choose("replica", _REPLICAS), command)

    async def _owners(self, replica: str) -> dict[int, int]:
        while True:
            await asyncio.sleep(60)  # for new sessions, and for a lagging follower
            with suppress(ClickHouseError):
                rows = await self._cluster.server(replica).scan(*_LOCKS.name)
                return {row["k"]: row["owner"] for row in rows.to_pylist()}
