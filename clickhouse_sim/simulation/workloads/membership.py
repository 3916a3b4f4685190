"""An operator that removes a replica under load and adds a new one with the same name.

The replica runs DROP TABLE, or its machine is lost and another replica drops it. The operator does not wait for
replication, so parts that only this replica has are lost.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, replace

from clickhouse_sim.simulation.faults.destruction import Destruction
from clickhouse_sim.simulation.harness.client import LONGEST_WAY_SECONDS, SimulatedClient
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from coordinator.core.tree import Node
from replica.api.commands import CreateTable, DropReplica, DropTable, RestartReplica
from replica.api.errors import ClickHouseError, ReplicaAlreadyExists
from replica.server.service.server import DEFAULT_DATABASE
from replica.storage.runtime.environment import Chance


@dataclass(frozen=True, slots=True)
class Membership:
    """`definition_of` returns the definition for a replica's name."""

    cluster: SimulatedCluster
    client: SimulatedClient
    chance: Chance
    destruction: Destruction
    definition_of: Callable[[str], CreateTable]

    async def change(self, times: int, pause_seconds: int) -> None:
        """Repeatedly remove and add a replica, possibly while the last one still clones. All are present at the
        end."""
        for _ in range(times):
            await self._pause(pause_seconds)
            name = self.chance.choose("replica that leaves", self._dispensable())
            with self.destruction.leaving(name):
                await self.chance.choose("way to leave", (self._drop_table, self._lose_machine))(name)
            await self._pause(pause_seconds)
            await self._create_table(name)

    async def _create_table(self, name: str) -> None:
        while True:
            try:
                await self.client.execute(name, replace(self.definition_of(name), if_not_exists=True))
                return
            except ClickHouseError as error:
                await asyncio.sleep(LONGEST_WAY_SECONDS)
                if isinstance(error, ReplicaAlreadyExists):  # an interrupted attempt has left its znodes
                    await self._drop_replica(name)

    def _dispensable(self) -> list[str]:
        """Return the replicas that may leave: all but the last one that can be cloned."""
        names, table = self.cluster.replicas, self.cluster.table
        sources = [name for name in names if self._nodes()[table.replica(name).is_lost].data == b"0"]
        return [name for name in names if sources != [name]]

    async def _drop_table(self, name: str) -> None:
        await self.client.execute_until_done(name, DropTable(DEFAULT_DATABASE, "t", if_exists=True))
        while self._is_registered(name):
            await asyncio.sleep(1)

    async def _lose_machine(self, name: str) -> None:
        self.cluster.replace_machine(name)
        await self._drop_replica(name)

    async def _drop_replica(self, name: str) -> None:
        asked = self.chance.choose("replica that drops", [each for each in self.cluster.replicas if each != name])
        while self._is_registered(name):
            await self.client.try_execute(asked, DropReplica(DEFAULT_DATABASE, "t", name))
            await asyncio.sleep(LONGEST_WAY_SECONDS)
        # A statement that was not answered may still be at work, and would take the next replica of that name apart.
        await self.client.execute_until_done(asked, RestartReplica(DEFAULT_DATABASE, "t"))

    def _is_registered(self, name: str) -> bool:
        return self.cluster.table.replica(name).root in self._nodes()

    def _nodes(self) -> dict[str, Node]:
        return self.cluster.world.service.processor.tree.nodes()

    async def _pause(self, longest_seconds: int) -> None:
        await asyncio.sleep(self.chance.choose("pause before a change of members", range(longest_seconds * 10)) / 10)
