"""A client that keeps inserting while the operator types a first choice, until a step tells it to pause.

    after each step    every view has received the rows that were acknowledged
    after the plan     once replication has settled, they are active in the table and in the target of every view

It writes to the servers in turn during the steps, and after each to the servers that the step can have changed. A
fixed rate would cost more, and meet no other state of the servers.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from itertools import count, cycle

from clickhouse_sim.inspector.diagnosis.findings import Finding
from clickhouse_sim.inspector.diagnosis.remedies.steps import Effect, Step, Type
from clickhouse_sim.simulation.model.client_history import keys_of
from replica.api.commands import InsertOptions
from replica.api.rows import Scan
from tests.remedies.deployment import DISTRIBUTED, TABLE, Deployment, TableName, server_of
from tests.remedies.inventory import Harm, Inventory, keys_in_target
from tests.remedies.judge import is_settled
from tests.remedies.outcomes import Outcome, Wrong

_FIRST_BLOCK = 200_000
_SETTLING_SECONDS = (10, 50, 300)  # the last covers the longest backoff of a queue entry

Shard = tuple[TableName, str]
"""A table, and the first server of one of its shards."""


class Writer:
    """The methods with a `label`, which names the plan, raise Wrong."""

    def __init__(self, cluster: Deployment) -> None:
        self.is_paused = False
        self._cluster, self._blocks, self._turns = cluster, count(_FIRST_BLOCK), cycle(cluster.replicas)
        self._stored: dict[Shard, set[int]] = defaultdict(set)  # acknowledged by a replica during this plan
        self._queued: dict[Shard, set[int]] = defaultdict(set)  # acknowledged by a Distributed table
        self._excused: set[int] = set()  # written while a fault kept a view from a server

    async def obey(self, step: Step, check: Callable[[], Awaitable[list[Finding]]]) -> None:
        """The step that resumes the inserts asks for a new check first."""
        if step.type is Type.PAUSE_INSERTS:
            self.is_paused = True
        elif step.type is Type.RESUME_INSERTS:
            plans = (choice.steps for found in await check() for choice in (found, *found.alternatives))
            self.is_paused = any(each.type is Type.PAUSE_INSERTS for plan in plans for each in plan)

    async def before_plan(self, steps: Sequence[Step]) -> None:
        """Make the snapshot outdated, unless the plan begins with a pause."""
        self._stored.clear()
        self._queued.clear()
        if steps and steps[0].type is not Type.PAUSE_INSERTS:
            await self._write(self._cluster.replicas)

    async def during(self, step: Awaitable[bool]) -> bool:
        writing = asyncio.create_task(self._write([next(self._turns)]))
        has_succeeded = await step
        await writing
        return has_succeeded

    async def after_step(self, label: str, step: Step) -> None:
        server = server_of(step.replica)
        is_local = server in self._cluster.replicas and step.effect is not Effect.DROPS
        await self._write([server] if is_local else self._cluster.replicas)
        if harms := list(self._not_in_views(self._stored, with_detached=True)):
            raise Wrong(Outcome.HARM, f"harm: {label}: {harms}")

    async def after_plan(self, label: str) -> None:
        for seconds in _SETTLING_SECONDS:
            if not await self._lost():
                return
            await asyncio.sleep(seconds)
        for harm in await self._lost():
            if await is_settled(self._cluster, harm.table, self._cluster.shard(harm.server)):
                raise Wrong(Outcome.HARM, f"harm: {label}: the writer's {harm}")

    async def _write(self, servers: list[str]) -> None:
        cluster = self._cluster
        if self.is_paused:
            return
        for server in servers:
            for table in cluster.with_rows:
                await self._insert(server, table)
        if DISTRIBUTED in cluster.others:
            await self._insert(next(self._turns), DISTRIBUTED)

    async def _insert(self, server: str, table: TableName) -> None:
        """Send one row, and after an error try each other replica of the shard."""
        cluster, block = self._cluster, next(self._blocks)
        key, shard = keys_of(block)[block % 2], cluster.shard(server)
        if await cluster.still_lacks_view():
            self._excused.add(key)
        for name in sorted(shard, key=lambda name: name != server):
            if name in cluster.world.running and not await cluster.send(name, table, [key], InsertOptions()):
                if table == DISTRIBUTED:
                    self._queued[TABLE, cluster.topology.shards[key % 2].replicas[0]].add(key)
                else:
                    self._stored[table, shard[0]].add(key)
                return

    async def _lost(self) -> list[Harm]:
        """A send that has reached the table is repeated until the views have it too."""
        cluster, now = self._cluster, Inventory(self._cluster)
        harms = []
        for (table, server), keys in self._stored.items():
            if hidden := keys - now.in_table(table, cluster.shard(server)).keys():
                harms.append(Harm("hidden", server, table, sorted(hidden)))
        harms += self._not_in_views(self._stored, with_detached=False)
        if self._queued and not await self._has_pending_sends():
            harms += self._not_in_views(self._queued, with_detached=False)
        return harms

    async def _has_pending_sends(self) -> bool:
        cluster = self._cluster
        if len(cluster.world.running) < len(cluster.replicas):
            return True
        queues = [await cluster.server(name).scan(Scan("system", "distribution_queue")) for name in cluster.replicas]
        return any(row["data_files"] for queue in queues for row in queue.to_pylist())

    def _not_in_views(self, written: dict[Shard, set[int]], *, with_detached: bool) -> Iterator[Harm]:
        cluster = self._cluster
        for (table, server), keys in written.items():
            for target in (target for target, source in cluster.targets.items() if source == table):
                images = (cluster.world.images[name] for name in cluster.shard(server))
                found = {key for image in images for key in keys_in_target(image, target, with_detached)}
                if lacking := keys - found - self._excused:
                    yield Harm("bypassed", server, target, sorted(lacking))
