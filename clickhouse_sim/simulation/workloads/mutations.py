"""Operators that mutate a table, kill its failing mutations and run other statements in between."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from clickhouse_sim.simulation.harness.client import SimulatedClient
from clickhouse_sim.simulation.model.merging_tables import MATERIALIZE_TTL
from clickhouse_sim.simulation.model.mutation_statements import PARTITIONS, draw_mutation
from clickhouse_sim.simulation.model.plans import MutationPlan
from clickhouse_sim.simulation.properties.mutations.row_model import RowModel
from clickhouse_sim.simulation.properties.schema_model import check_attach_failure
from clickhouse_sim.simulation.workloads.partitions import SOURCE_TABLE
from replica.api.commands import (
    Action,
    AttachPartition,
    Command,
    DropPart,
    DropPartition,
    ForgetPartition,
    KillMutation,
    MovePartition,
    Mutate,
    OptimizeTable,
    ReplacePartition,
    SwitchAction,
)
from replica.api.errors import ClickHouseError
from replica.protocol.part_name import PartName
from replica.server.service.server import DEFAULT_DATABASE
from replica.storage.runtime.environment import Chance

_TABLE = (DEFAULT_DATABASE, "t")


@dataclass(frozen=True, slots=True)
class MutationClient:
    """No statement is retried: a mutation of unknown status would be applied twice."""

    plan: MutationPlan
    client: SimulatedClient
    chance: Chance
    replicas: Sequence[str]
    model: RowModel
    active_parts: Callable[[], list[PartName]]
    before: Callable[[str, Command], None]  # called with the replica and each statement

    async def mutate(self) -> None:
        """Send mutations without waiting for earlier ones, some at the same moment."""
        async with asyncio.TaskGroup() as group:
            for number in range(self.plan.mutations):
                if self.chance.choose("pauses before a mutation", (True, True, False)):
                    await self._pause()
                group.create_task(self._mutate(number))

    async def _mutate(self, number: int) -> None:
        statement = draw_mutation(self.chance, number)
        self.model.send(statement)
        if await self._try(Mutate(*_TABLE, statement.sql, self.chance.choose("mutations_sync", (0, 1, 2)))):
            self.model.acknowledged[statement.sql] += 1

    async def kill_failing(self) -> None:
        """Run until cancelled."""
        while True:
            await asyncio.sleep(1)
            for name in self.model.to_kill():
                await self._try(KillMutation(*_TABLE, name))

    async def run_other_statements(self) -> None:
        for _ in range(self.plan.statements):
            await self._pause()
            scripts = self._scripts(self.chance.choose("partition", PARTITIONS))
            for command in scripts[self.chance.choose("statement", range(len(scripts)))]:
                if not await self._try(command) and isinstance(command, MovePartition):
                    await self._finish_move(command)

    async def _finish_move(self, move: MovePartition) -> None:
        """Drop the partition, since the replicas otherwise differ for good if only the first commit was applied."""
        while not await self._try(DropPartition(*_TABLE, move.partition)):
            await self._pause()

    def _scripts(self, partition: str) -> list[list[Command]]:
        """Return the sequences to choose from. Any statement fits that keeps the values of the model's columns."""
        scripts: list[list[Command]] = [[OptimizeTable(*_TABLE)], [OptimizeTable(*_TABLE, final=True)]] * 2
        if self.plan.merging is not None:
            scripts += [[Mutate(*_TABLE, MATERIALIZE_TTL)]] * 3
        if self.plan.destruction:  # the model cannot track destroyed copies of detached rows
            return scripts
        attach = AttachPartition(*_TABLE, partition)
        scripts += [[attach], [DropPartition(*_TABLE, partition, detach=True), attach]]
        if parts := self.active_parts():
            part = str(self.chance.choose("part to drop", parts))
            scripts += [[DropPart(*_TABLE, part, detach, alter_sync=0)] for detach in (False, True)]
        drop = DropPartition(*_TABLE, partition, alter_sync=2)
        if not self.plan.replicated:
            return [*scripts, [drop]]
        for replaces in (False, True):
            scripts.append([ReplacePartition(*_TABLE, DEFAULT_DATABASE, SOURCE_TABLE, partition, replace=replaces)])
        moves = 6 if self.plan.faults_statements else 1
        scripts += [[MovePartition(*_TABLE, DEFAULT_DATABASE, SOURCE_TABLE, partition)]] * moves
        return [*scripts, [drop, ForgetPartition(*_TABLE, partition)]]

    async def _try(self, command: Command) -> bool:
        replica = self.chance.choose("replica of a statement", self.replicas)
        if isinstance(command, ForgetPartition):  # it is refused until the next cleanup
            await self.client.try_execute(replica, SwitchAction(Action.CLEANUP, False, *_TABLE))
        self.before(replica, command)
        try:
            await self.client.execute(replica, command)
        except ClickHouseError as error:
            if isinstance(command, AttachPartition):
                check_attach_failure(error)
            return False
        return True

    async def _pause(self) -> None:
        await asyncio.sleep(
            self.chance.choose("pause before a statement", range(1, self.plan.pause_seconds * 15)) / 10
        )
