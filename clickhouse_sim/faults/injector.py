"""The adapter of the fault point port: it fires the faults that are armed on one server."""

from __future__ import annotations

import asyncio
import logging
import math
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NoReturn, Protocol

from clickhouse_sim.faults.catalog import Effect, Fault, can_fire, fault_named
from coordinator.api import Coordinator, NoNode
from replica.api.commands import ArmFault, FaultCommand
from replica.api.errors import BadArguments, ClickHouseError
from replica.api.fault_points import CoordinatorOutage, Point
from replica.dedup.hashes import HashKind
from replica.protocol.znodes import TableZnodes
from replica.runtime.fault_points import FaultPoints

log = logging.getLogger(__name__)


class Host(Protocol):
    """What runs the server."""

    def crash(self) -> NoReturn:
        """End the server at once, as SIGKILL does."""
        ...

    def lose_disk(self) -> None:
        """Once the current response has left, end the server and delete its parts."""
        ...


@dataclass(slots=True)
class _Armed:
    fault: Fault
    command: ArmFault
    skip: int
    fired: bool = False


class Injector(FaultPoints):
    """Other replicas can fetch from the server, and its send queues work, only while `sends_allowed` is set."""

    def __init__(self, host: Host, coordinator: Coordinator) -> None:
        self._host = host
        self._coordinator = coordinator
        self._armed: list[_Armed] = []
        self._written_paths: set[str] = set()
        self.sends_allowed = asyncio.Event()
        self.sends_allowed.set()

    def execute(self, command: FaultCommand) -> list[dict[str, Any]]:
        if isinstance(command, ArmFault):
            fault = fault_named(command.name)
            if fault.needs_verify:
                raise BadArguments(f"{fault.name} works only in `chsim verify`, which follows the whole program")
            if command.skip < 0 or not 0 <= command.seconds < math.inf:
                raise BadArguments("The skip and seconds of a fault must be finite and not negative")
            self._armed.append(_Armed(fault, command, command.skip))
        elif command.clear:
            self._armed.clear()
            self.sends_allowed.set()
        return [
            {"fault": each.fault.name, "table": each.command.table, "skip": each.skip, "fired": each.fired}
            for each in self._armed
        ]

    async def reach(self, point: Point, table: str, zookeeper_path: str = "") -> None:
        if zookeeper_path and point is Point.BLOCK_NUMBER_ALLOCATED:
            self._written_paths.add(zookeeper_path)
        if point in (Point.BEFORE_SENDING_PART, Point.BEFORE_DISTRIBUTED_SEND):
            await self.sends_allowed.wait()
        elif point is Point.BEFORE_QUORUM:
            self.sends_allowed.set()
        for armed in [each for each in self._armed if not each.fired and each.command.table in ("", table)]:
            if point is Point.INSERT_RECEIVED and armed.fault.effect is Effect.LOSE_DISK and not armed.skip:
                self.sends_allowed.clear()
            if can_fire(armed.fault, point, zookeeper_path):
                armed.fired, armed.skip = not armed.skip, max(0, armed.skip - 1)
                if armed.fired:
                    await self.fire(armed.fault, table, armed.command.seconds)
                    return

    async def fire(self, fault: Fault, table: str, seconds: float) -> None:
        log.warning("%s: injecting the fault %s", table, fault.name)
        match fault.effect:
            case Effect.KILL_REPLICA | Effect.LOSE_POWER:
                self._host.crash()
            case Effect.LOSE_DISK:
                self._host.lose_disk()
            case Effect.DELAY:
                await asyncio.sleep(seconds)
            case Effect.LOSE_SESSION:
                raise CoordinatorOutage
            case Effect.FAIL | Effect.KILL_PROGRAM | Effect.EVICT_IDS:
                if fault.effect is Effect.EVICT_IDS:
                    await self._evict_ids()
                raise error_of(fault, table)

    async def _evict_ids(self) -> None:
        """Empty the deduplication windows of the tables that this server has written to."""
        session = await self._coordinator.connect()
        try:
            for path in sorted(self._written_paths):
                for directory in map(TableZnodes(path).deduplication_directory, HashKind):
                    for name in await session.children(directory) if await session.exists(directory) else ():
                        with suppress(NoNode):
                            await session.delete(f"{directory}/{name}")
        finally:
            await session.close()


def error_of(fault: Fault, table: str) -> ClickHouseError:
    """Return the error that a client gets from the fault. `table` is empty at a statement other than an insert."""
    return fault.error(f"{fault.description}: {table} (injected fault)")
