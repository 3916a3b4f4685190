"""Executes the steps of a scenario that begin and end faults, including those at a replica's fault points."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NoReturn

from clickhouse_sim.faults.catalog import fault_named
from clickhouse_sim.faults.injector import Host, Injector
from clickhouse_sim.simulation.frames.frame import Fault
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.scenarios.scenario import Step
from clickhouse_sim.simulation.world.world import World
from coordinator.api import Coordinator
from replica.api.commands import ArmFault, ListFaults
from replica.api.errors import BadArguments
from replica.api.fault_points import Point
from replica.server.service.server import Server
from replica.storage.runtime.environment import Environment

# The first operations of each multi that a scenario can name. The network recognizes the multi by them.
_MULTIS = {"commit": "Create,Delete", "block number": "CheckNotExists,Create", "pull": "Create,SetData"}

_PARTS_FOLDER = "data"


class ScenarioFaults:
    """The faults of one scenario.

    `cluster` is a function, because the cluster's servers need their injectors while it is being built.
    """

    def __init__(self, cluster: Callable[[], SimulatedCluster]) -> None:
        self._cluster = cluster
        self._injectors: list[tuple[str, PausingInjector]] = []  # one for each life of a server

    def new_injector(self, name: str, environment: Environment) -> PausingInjector:
        injector = PausingInjector(SimulatedHost(lambda: self._cluster().world, name), environment.coordinator)
        self._injectors.append((name, injector))
        return injector

    def injector(self, name: str) -> PausingInjector:
        """Return the injector of the server's current process. Raises SimulationError if it is down."""
        self._cluster().world.life(name)
        return dict(self._injectors)[name]

    def unreached(self) -> Iterator[str]:
        """Describe each pause and named fault that has not happened."""
        for name, injector in self._injectors:
            for point in (*injector.pauses, *_armed(injector)):
                yield f"{name} never reached {point}"

    def of_server(self, name: str) -> Iterator[Fault]:
        if name in self._cluster().world.running:
            injector = self.injector(name)
            yield from (Fault("held", str(point)) for point, _ in injector.held)
            yield from (Fault("armed", fault) for fault in _armed(injector))

    def inject(self, step: Step) -> None:
        """Take a step that begins or ends a fault."""
        world, network = self._cluster().world, self._cluster().world.network
        who, other = step.values.get("who", ""), step.values.get("other", "")
        match step.kind:
            case "crash" | "power":
                world.crash(who, lose_unsynced=step.kind == "power")
            case "lose disk":
                lose_disk(world, who)
            case "fault":
                fault = fault_named(step.values["fault"])
                if not fault.needs_verify and (fault.is_held or fault.needs_http or not fault.point):
                    raise BadArguments(f"{fault.name} needs an HTTP or native client: use `chsim fault` or verify")
                self.injector(who).execute(ArmFault(fault.name))
            case "pause at":
                self.injector(who).pauses.append(Point(step.values["point"]))
            case "continue":
                self.injector(who).release()
            case "start":
                self._cluster().start(who)
            case "pause":
                world.pause(who)
            case "resume":
                world.resume(who)
            case "cut":
                network.cut(who, other)
            case "heal":
                network.heal(who, other)
            case "lose reply":
                network.lose_next_reply(who, _MULTIS[step.values["multi"]], also_in_flight=True)
            case "lose replies":
                network.lose_multi_replies(who)
            case "lose requests":
                network.lose_multi_requests(who)
            case "deliver":
                network.deliver_multis(who)
            case "slow" if step.values["work"] == "fetches":
                world.machine_faults[who].fetch_seconds = float(step.values["seconds"])
            case "slow":
                world.machine_faults[who].merge_seconds = float(step.values["seconds"])
            case "expire":
                for session_id in world.service.sessions_of(who):
                    world.service.expire(session_id)


def _armed(injector: PausingInjector) -> list[str]:
    return [row["fault"] for row in injector.execute(ListFaults()) if not row["fired"]]


class PausingInjector(Injector):
    """Adds pauses to the named faults. One holds only the operation that reaches its point, not the server."""

    def __init__(self, host: Host, coordinator: Coordinator) -> None:
        super().__init__(host, coordinator)
        self.pauses: list[Point] = []
        self.held: list[tuple[Point, asyncio.Event]] = []

    async def reach(self, point: Point, table: str, zookeeper_path: str = "") -> None:
        if point in self.pauses:
            self.pauses.remove(point)
            self.held.append((point, released := asyncio.Event()))
            await released.wait()
        await super().reach(point, table, zookeeper_path)

    def release(self) -> None:
        while self.held:
            self.held.pop(0)[1].set()


@dataclass(frozen=True, slots=True)
class SimulatedHost:
    """Implements the injector's port `Host` on a simulated machine."""

    world: Callable[[], World[Server]]
    name: str

    def crash(self) -> NoReturn:
        self.world().crash(self.name, lose_unsynced=False)
        raise asyncio.CancelledError

    def lose_disk(self) -> None:
        asyncio.get_running_loop().call_soon(lose_disk, self.world(), self.name)


def lose_disk(world: World[Server], name: str) -> None:
    """Stop a replica and delete its parts. Its catalog is on another disk."""
    if name in world.running:
        world.crash(name, lose_unsynced=False)
    if (image := world.images[name]).exists(_PARTS_FOLDER):
        image.remove(_PARTS_FOLDER)
        image.fsync_folder("")
