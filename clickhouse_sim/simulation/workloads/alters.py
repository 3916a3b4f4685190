"""An operator that adds, drops, renames and converts columns."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import pyarrow as pa

from clickhouse_sim.simulation.harness.client import SimulatedClient
from clickhouse_sim.simulation.model.alter_statements import EXPLICIT_VALUES, FIRST_ALTER, AlterStatement, draw_alter
from clickhouse_sim.simulation.properties.metadata_versions import REFUSED
from clickhouse_sim.simulation.properties.schema_model import SchemaModel
from replica.api.commands import AlterTable, InsertOptions
from replica.api.errors import ClickHouseError
from replica.server.service.server import DEFAULT_DATABASE
from replica.storage.runtime.environment import Chance


@dataclass(frozen=True, slots=True)
class AlterClient:
    client: SimulatedClient
    chance: Chance
    replicas: Sequence[str]
    columns_on: Callable[[str], Sequence[str]]
    sometimes: dict[str, int]
    model: SchemaModel = field(default_factory=SchemaModel)

    async def prepare(self) -> None:
        """Add the first column and fill it. Call this before any fault."""
        await self._send(self.replicas[0], FIRST_ALTER, 1)
        keys = pa.array(list(EXPLICIT_VALUES), pa.uint64())
        block = pa.table({"k": keys, FIRST_ALTER.name: list(EXPLICIT_VALUES.values())})
        await self.client.insert(self.replicas[0], "t", InsertOptions(), block)

    async def alter(self, times: int, pause_seconds: int) -> None:
        """Send ALTERs without waiting for earlier ones, some at the same moment."""
        async with asyncio.TaskGroup() as group:
            for number in range(1, times + 1):
                await asyncio.sleep(self.chance.choose("pause before an alter", range(4)) * pause_seconds / 3)
                group.create_task(self._alter(number))

    async def _alter(self, number: int) -> None:
        replica = self.chance.choose("replica of an alter", self.replicas)
        try:
            statement = draw_alter(self.chance, number, self.columns_on(replica))
            await self._send(replica, statement, self.chance.choose("alter_sync", (0, 1, 2)))
        except ClickHouseError as error:
            if "its metadata_version znode" in error.message:
                self.sometimes[REFUSED] += 1

    async def _send(self, replica: str, statement: AlterStatement, sync: int) -> None:
        self.model.sent[statement.marker] = statement
        await self.client.execute(replica, AlterTable(DEFAULT_DATABASE, "t", statement.actions, alter_sync=sync))
        self.model.acknowledged.add(statement.marker)
