"""The fault points of a replica in a scenario: the named faults, and pauses."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import NoReturn

from clickhouse_sim.faults.injector import Host, Injector
from clickhouse_sim.simulation.world.world import World
from coordinator.api import Coordinator
from replica.api.fault_points import Point
from replica.server.service.server import Server

_PARTS_FOLDER = "data"


class PausingInjector(Injector):
    """A pause holds only the operation that reaches the point; the rest of the server keeps running."""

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
    """See `Host`."""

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
