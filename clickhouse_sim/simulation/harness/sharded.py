"""The cluster of the sharded plans: servers with a topology, and any number of replicated tables."""

from __future__ import annotations

import asyncio
from typing import Any

from clickhouse_sim.simulation.harness.cluster import SimulatedCluster, past
from clickhouse_sim.simulation.harness.forced_start import let_start_by_force
from clickhouse_sim.simulation.harness.waiting import CONVERGENCE_SECONDS, within
from clickhouse_sim.simulation.model.standard_table import TABLE
from clickhouse_sim.simulation.world.tape import Tape
from coordinator.api import Session
from replica.api.commands import Command
from replica.protocol.topology import Topology
from replica.replication.state.replicated import TableState
from replica.server.service.server import ServerConfig


class ShardedCluster(SimulatedCluster):
    """All servers of a topology, started and without tables. `options` are those of `SimulatedCluster`."""

    def __init__(self, tape: Tape, topology: Topology, **options: Any) -> None:
        self.topology = topology
        super().__init__(tape, topology.servers, "t", TABLE, **options)

    def config(self, name: str) -> ServerConfig:
        shard = self.topology.shard_of(name)
        return ServerConfig(name, shard, settings=self.settings, topology=lambda: self.topology)

    async def execute_everywhere(self, *commands: Command) -> None:
        """Execute the commands on each server, and repeat each until it succeeds."""
        for name in self.replicas:
            for command in commands:
                await self.client("operator").execute_until_done(name, command)

    async def converge(self) -> None:
        """Wait until each replica of each shard is writable and has executed its log. Raises DidNotConverge."""
        session = await self.observer()

        async def wait() -> None:
            while await self.why_not_quiet(session):
                await self._force_starts(session)
                await asyncio.sleep(5)

        await within(CONVERGENCE_SECONDS, wait(), "after healing,", lambda: self.why_not_quiet(session))
        await session.close()

    async def why_not_quiet(self, session: Session) -> str | None:
        for name in self.replicas:
            if name not in self.world.running or not self.server(name).started.is_set():
                return f"{name} has not started"
        for name, state in self._replicated_tables():
            table, table_name = state.znodes.table, (state.definition.database, state.definition.table)
            past_log = past(await session.children(table.log))
            if reason := await self.why_not_idle(session, name, table_name, table, past_log):
                return f"{name} {reason}"
        return None

    async def keep_forcing_starts(self) -> None:
        """Apply `let_start_by_force` to every replicated table, until cancelled."""
        session = await self.observer()
        try:
            while True:
                await asyncio.sleep(30)
                await self._force_starts(session)
        finally:
            await session.close()

    async def _force_starts(self, session: Session) -> None:
        for _, state in self._replicated_tables():
            await let_start_by_force(session, state)

    def _replicated_tables(self) -> list[tuple[str, TableState]]:
        """Return each loaded replicated table with the name of its server."""
        return [
            (name, state)
            for name in self.world.running
            for state in self.server(name).stored_tables()
            if isinstance(state, TableState)
        ]
