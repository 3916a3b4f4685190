"""The workload of inserts through a Distributed table, which clients repeat until they are acknowledged.

Each run draws the weights and the table's settings, and each insert its own settings. A row may be missing only if it
was queued without fsync on a server that then lost power. It may be stored twice only if batches are on and its block
was queued twice, or if its initiator crashed, which can interrupt the removal of a batch's files.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, replace

import pyarrow as pa

from clickhouse_sim.simulation.faults.injection import Faults
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.sharded import ShardedCluster
from clickhouse_sim.simulation.harness.waiting import CONVERGENCE_SECONDS, pause, within
from clickhouse_sim.simulation.harness.workload import Client, Result
from clickhouse_sim.simulation.model.standard_table import DEFINITION
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.runners.cluster_workload import ShardedWorkload
from clickhouse_sim.simulation.world.tape import Tape
from replica.api.commands import (
    Command,
    CreateDistributed,
    FlushDistributed,
    InsertOptions,
    InsertStatus,
    SwitchDistributedSends,
)
from replica.api.errors import ClickHouseError
from replica.api.fault_points import Point
from replica.api.rows import Scan
from replica.protocol.plurals import counted
from replica.protocol.topology import Shard, Topology
from replica.storage.runtime.fault_points import FaultPoints

ON_ITS_SHARD = INVARIANTS.add("a row is only on the shard that its key selects")
DELIVERED = INVARIANTS.add("an acknowledged row reaches its shard")
DELIVERED_ONCE = INVARIANTS.add("a shard stores a resent row once")

PARTIAL = "an insert fails on one shard and succeeds on another"
RESENT = "a queued block is sent again"
SURVIVED = "queued rows survive a crash"
LOST = "a power loss destroys rows that were queued without fsync"

_KEY = DEFINITION.columns[:1]
_ROWS = 4  # per block
_RECEIVE_SECONDS = 30


@dataclass(frozen=True, slots=True)
class ShardedPlan:
    """Each client inserts `blocks` blocks. One in `lost_responses` sends of a queue loses its response."""

    clients: int = 3
    blocks: int = 8
    pause_seconds: int = 4
    faults: int = 20
    longest_down_seconds: int = 15
    lost_responses: int = 5


class ShardedInsertWorkload(ShardedWorkload[ShardedPlan], FaultPoints):
    def __init__(self, tape: Tape, plan: ShardedPlan, recording: Recording | None) -> None:
        super().__init__(tape, plan, recording)
        self._weights = tape.choose("weights", ((1, 1), (1, 2), (3, 1)))
        self._is_durable = tape.choose("fsync of queued files", (True, False))
        self._batches = tape.choose("batches of queued files", (False, True))
        self._acknowledged: dict[int, str] = {}  # the initiator of each block
        self._received: dict[int, list[str]] = {}  # the initiator of each request for a block
        self._in_background: set[int] = set()
        self._crashed: set[str] = set()
        self._unsynced: set[int] = set()  # the blocks that a power loss may have destroyed
        self._responses = (*[False] * (plan.lost_responses - 1), True)  # whether one is lost

    async def reach(self, point: Point, table: str, zookeeper_path: str = "") -> None:
        if point is Point.AFTER_DISTRIBUTED_SEND and self.tape.choose("response of a shard", self._responses):
            self.sometimes[RESENT] += 1
            raise ClickHouseError("The shard's response was lost")

    async def setup(self) -> None:
        first, second = self._weights
        topology = Topology((Shard(("r1", "r2"), first), Shard(("r3", "r4"), second)))
        self.cluster = cluster = ShardedCluster(
            self.tape, topology, recording=self.recording, fault_points=lambda name, environment: self
        )
        cluster.world.before_crash = self._before_crash
        engine = (
            f"Distributed('default', 'default', 't', k) SETTINGS fsync_after_insert = {self._is_durable:d}, "
            f"fsync_directories = {self._is_durable:d}, background_insert_batch = {self._batches:d}"
        )
        table = replace(DEFINITION, columns=_KEY, partition_by="")
        await cluster.execute_everywhere(table, CreateDistributed("default", "d", "default", "t", _KEY, engine))
        self.faults = Faults(self.scene(), self.plan.longest_down_seconds)

    def clients(self) -> list[Client]:
        return [*map(self._insert, range(self.plan.clients)), self._operate()]

    async def check(self) -> Result:
        await within(CONVERGENCE_SECONDS, self._drain(), "after healing, files stay in a send queue")
        await self.cluster.converge()
        await self._check_rows()
        summary = f"{counted(len(self._acknowledged), 'block')} acknowledged"
        return Result(summary, {"acknowledged": self._acknowledged})

    def _before_crash(self, name: str, lose_unsynced: bool) -> None:
        self._crashed.add(name)
        if lose_unsynced and not self._is_durable:
            self._unsynced.update(block for block in self._in_background if name in self._received.get(block, ()))
        elif self._has_queued_files(name):
            self.sometimes[SURVIVED] += 1

    def _has_queued_files(self, name: str) -> bool:
        tables = self.cluster.server(name).views.distributed.values()
        return any(queue.folder.pending for table in tables for queue in table.queues.values())

    async def _insert(self, number: int) -> None:
        client, plan = self.cluster.client(f"c{number}"), self.plan
        for block in range(number * plan.blocks, (number + 1) * plan.blocks):
            settings = (
                ("distributed_foreground_insert", self.tape.choose("foreground insert", "001")),
                ("prefer_localhost_replica", self.tape.choose("prefer the local replica", "110")),
                ("receive_timeout", str(_RECEIVE_SECONDS)),
            )
            if settings[0][1] == "0":
                self._in_background.add(block)
            rows = pa.table({"k": pa.array(range(block * _ROWS, (block + 1) * _ROWS), pa.uint64())})
            while block not in self._acknowledged:
                await pause(self.tape, plan.pause_seconds, "pause before an insert")
                name = self.tape.choose("initiator", self.cluster.replicas)
                self._received.setdefault(block, []).extend([name] * (1 + self.cluster.client_behavior.sends_twice))
                with suppress(ClickHouseError):
                    outcome = await client.insert(name, "d", InsertOptions(view_settings=settings), rows)
                    if outcome.failure() is None:
                        self._acknowledged[block] = name
                    elif any(each.status is InsertStatus.STORED for each in outcome.shards):
                        self.sometimes[PARTIAL] += 1

    async def _operate(self) -> None:
        client = self.cluster.client("operator")
        statements: list[Command] = [
            FlushDistributed("default", "d"),
            *(SwitchDistributedSends(stop) for stop in (True, False)),
        ]
        for _ in range(self.plan.blocks):
            await pause(self.tape, 2 * self.plan.pause_seconds)
            name = self.tape.choose("replica", self.cluster.replicas)
            await client.try_execute(name, self.tape.choose("statement", statements))

    async def _drain(self) -> None:
        await asyncio.sleep(3 * _RECEIVE_SECONDS)  # for requests that are still on their way
        await self.cluster.execute_everywhere(SwitchDistributedSends(stop=False))
        while any(map(self._has_queued_files, self.cluster.replicas)):
            await asyncio.sleep(5)

    async def _check_rows(self) -> None:
        for number, shard in enumerate(self.cluster.topology.shards, start=1):
            for name in shard.replicas:
                stored = Counter((await self.cluster.server(name).scan(Scan("default", "t")))["k"].to_pylist())
                for key in range(len(self._acknowledged) * _ROWS):
                    self._check_row(key, stored[key], number, name)

    def _check_row(self, key: int, copies: int, shard: int, name: str) -> None:
        if shard != (1 if key % sum(self._weights) < self._weights[0] else 2):
            if copies:
                raise PropertyBroken(ON_ITS_SHARD, f"{name} has row {key}, with the weights {self._weights}")
        elif not copies:
            if key // _ROWS not in self._unsynced:
                initiator = self._acknowledged[key // _ROWS]
                raise PropertyBroken(DELIVERED, f"{initiator} acknowledged row {key}, but {name} lacks it")
            self.sometimes[LOST] += 1
        elif copies > 1 and not self._may_be_in_two_batches(key // _ROWS):
            raise PropertyBroken(DELIVERED_ONCE, f"{name} has row {key} {copies} times")

    def _may_be_in_two_batches(self, block: int) -> bool:
        first, *others = self._received[block]
        return self._batches and block in self._in_background and (bool(others) or first in self._crashed)
