"""An operator that detaches, renames, checks and restricts the table on one replica, and later undoes that."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

from clickhouse_sim.simulation.harness.client import LONGEST_WAY_SECONDS, SimulatedClient
from replica.api.commands import (
    Action,
    AlterSettings,
    AttachTable,
    CheckTable,
    Command,
    DetachTable,
    RenameTable,
    SwitchAction,
)
from replica.api.errors import ClickHouseError
from replica.server.service.server import DEFAULT_DATABASE
from replica.storage.runtime.environment import Chance

RENAMED = "renamed"

_TABLE = (DEFAULT_DATABASE, "t")
_LEADER = "replicated_can_become_leader"
# Not TTL MERGES: as in ClickHouse, a regular merge then keeps expired rows, which its log entry does not show.
_STOPPED = (Action.REPLICATED_SENDS, Action.CLEANUP)
_STATEMENTS: dict[str, Command] = {
    "a table was detached": DetachTable(*_TABLE),
    "a table was detached permanently": DetachTable(*_TABLE, permanently=True),
    "a table was renamed": RenameTable(*_TABLE, DEFAULT_DATABASE, RENAMED),
    "a table was checked": CheckTable(*_TABLE),
    "a replica stopped being a leader": AlterSettings(*_TABLE, {_LEADER: "0"}),
    **{f"SYSTEM STOP {action} was run": SwitchAction(action, True, *_TABLE) for action in _STOPPED},
}
_UNDO: tuple[Command, ...] = (
    RenameTable(DEFAULT_DATABASE, RENAMED, *_TABLE, if_exists=True),
    AttachTable(*_TABLE, if_not_exists=True),
    *(SwitchAction(action, False, *_TABLE) for action in _STOPPED),
    AlterSettings(*_TABLE, reset=(_LEADER,)),
)


@dataclass(frozen=True, slots=True)
class TableStatementClient:
    client: SimulatedClient
    chance: Chance
    replicas: Sequence[str]
    sometimes: dict[str, int]

    async def run(self, times: int, pause_seconds: int) -> None:
        self.sometimes.update(dict.fromkeys(_STATEMENTS, 0))
        for _ in range(times):
            replica = self.chance.choose("replica of a table statement", self.replicas)
            event = self.chance.choose("table statement", tuple(_STATEMENTS))
            if await self.client.try_execute(replica, _STATEMENTS[event]):
                self.sometimes[event] += 1
            await asyncio.sleep(self.chance.choose("pause before undoing", range(pause_seconds * 10)) / 10)
            await self._undo(replica)
        await asyncio.sleep(LONGEST_WAY_SECONDS)  # a statement without a response may still arrive
        for replica in self.replicas:
            while not await self._undo(replica):
                await asyncio.sleep(1)

    async def _undo(self, replica: str) -> bool:
        try:
            for command in _UNDO:
                await self.client.execute(replica, command)
        except ClickHouseError:
            return False
        return True
