"""Runs the clients of a cluster of replicas under faults, heals the faults, and waits for the clients.

As in TigerBeetle's VOPR, only safety is checked while faults are injected. After healing, the clients must also
finish, and the cluster must converge.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping
from typing import Protocol

from clickhouse_sim.simulation.faults.destruction import Destruction
from clickhouse_sim.simulation.faults.injection import Faults
from clickhouse_sim.simulation.faults.kinds import Scene
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.report import Course
from clickhouse_sim.simulation.harness.sharded import ShardedCluster
from clickhouse_sim.simulation.harness.waiting import within
from clickhouse_sim.simulation.harness.workload import Client, P, Workload
from clickhouse_sim.simulation.properties.clean_shutdown import check_stops
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.simulation.world.world import World
from replica.server.service.server import Server

CLIENT_SECONDS = 3600  # the time that clients get to finish after healing


class TriggeredFault(Protocol):
    """A fault that an event of the run starts, such as a crash between two commits."""

    def heal(self) -> None: ...


class ClusterWorkload(Workload[P]):
    """A workload on real servers. Its `setup` assigns `cluster` and `faults`.

    The faults in `triggered` are healed together with the random ones.
    """

    cluster: SimulatedCluster
    faults: Faults

    def __init__(self, tape: Tape, plan: P, recording: Recording | None) -> None:
        super().__init__(tape, plan, recording)
        self.sometimes: Counter[str] = Counter()
        self.triggered: list[TriggeredFault] = []
        self._tasks = asyncio.TaskGroup()
        self._background: list[asyncio.Task[None]] = []

    @property
    def world(self) -> World[Server]:
        return self.cluster.world

    def scene(self, destruction: Destruction | None = None) -> Scene:
        """Return all servers as the target of faults. These destroy data only if `destruction` records it."""
        cluster = self.cluster
        return Scene(cluster.world, self.tape, cluster.replicas, cluster.start, cluster.client_behavior, destruction)

    async def run_clients(self) -> None:
        async with self._tasks:
            clients = [self._tasks.create_task(client) for client in self.clients()]
            await self.inject_faults(clients)
            self.faults.heal()
            for fault in self.triggered:
                fault.heal()
            await self.wait_for(clients)
            for task in self._background:
                task.cancel()

    def in_background(self, work: Client) -> asyncio.Task[None]:
        """Start a task during `run_clients`. It is cancelled when the clients have finished."""
        task = self._tasks.create_task(work)
        self._background.append(task)
        return task

    async def inject_faults(self, clients: list[asyncio.Task[None]]) -> None:
        """Inject the plan's random faults while the clients run. The healing follows at once."""
        await self.faults.inject(self.plan.faults, self.plan.pause_seconds)

    async def wait_for(self, clients: list[asyncio.Task[None]]) -> None:
        """Wait for the clients after healing. Raises DidNotConverge."""
        failure = f"clients are still waiting {CLIENT_SECONDS} s after healing"
        await within(CLIENT_SECONDS, asyncio.wait(clients), failure)

    def configuration(self) -> str:
        return ", ".join(f"{kind} (weight {rate})" for kind, rate in self.faults.enabled.items()) or "no faults"

    def reached(self) -> Mapping[str, int]:
        """Return the counts for `Course.sometimes`."""
        return self.sometimes

    def course(self) -> Course:
        injected = dict(sorted(self.faults.seen.items()))
        return Course(self.world.now(), self.configuration(), injected, self.faults.enabled, dict(self.reached()))

    async def teardown(self) -> None:
        await check_stops(self.world)


class ShardedWorkload(ClusterWorkload[P]):
    """A workload on the servers of a topology."""

    cluster: ShardedCluster

    async def wait_for(self, clients: list[asyncio.Task[None]]) -> None:
        """Also force starts, because a client may be waiting for a replica that needs an operator's help."""
        self.in_background(self.cluster.keep_forcing_starts())
        await super().wait_for(clients)
