"""An operator that sets a replica's `metadata_version` back, and after healing applies the inspector's remedy."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass

from clickhouse_sim.simulation.harness.client import SimulatedClient
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.harness.waiting import pause
from clickhouse_sim.simulation.properties.metadata_versions import MetadataVersions
from coordinator.api import BadVersion, CoordinationError, Session
from replica.api.commands import RestartReplica
from replica.server.service.server import DEFAULT_DATABASE
from replica.storage.runtime.environment import Chance

_RESTART = RestartReplica(DEFAULT_DATABASE, "t")


@dataclass(frozen=True, slots=True)
class StaleVersionClient:
    cluster: SimulatedCluster
    client: SimulatedClient
    chance: Chance
    versions: MetadataVersions

    async def set_back(self, pause_seconds: int) -> None:
        for _ in range(self.chance.choose("stale versions", (0, 2, 4))):
            await pause(self.chance, pause_seconds)
            name = self.chance.choose("replica with a stale version", self.cluster.replicas)
            lower = range(self.versions.highest[name] or 1)
            version = self.chance.choose("stale version", (0, *lower))
            with suppress(CoordinationError):
                session = await self.cluster.observer()
                await session.set(self.cluster.table.replica(name).metadata_version, str(version).encode())
                await session.close()
            await self.client.try_execute(name, _RESTART)

    async def remedy(self, session: Session) -> None:
        """Set the znode and restart the table, except where a pending ALTER will overwrite the znode."""
        for name in sorted(self.versions.stale):
            path = self.cluster.table.replica(name).metadata_version
            (_, stat), (_, shared) = await session.get(path), await session.get(self.cluster.table.metadata)
            if self.versions.highest[name] == shared.version:
                with suppress(BadVersion):
                    await session.set(path, str(shared.version).encode(), stat.version)
                    await self.client.execute_until_done(name, _RESTART)
