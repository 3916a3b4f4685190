"""What an operator holds on one table with SYSTEM STOP, until SYSTEM START or the end of the process.

ClickHouse: ActionBlocker.h. A stopped action does not begin; what is running is refused at its commit.
"""

from __future__ import annotations

import asyncio

from replica.api.commands import Action
from replica.api.errors import Aborted

_REFUSALS = {
    Action.MERGES: "Cancelled merging parts",
    Action.TTL_MERGES: "Cancelled merging parts with TTL",
    Action.REPLICATED_SENDS: "Transferring part to replica was cancelled",
    Action.FETCHES: "Replicated fetches are cancelled",
    Action.REPLICATION_QUEUES: "Replication queues are stopped",
    Action.PULLING_REPLICATION_LOG: "Log pulling is cancelled",
}


class Blockers:
    """The switches of one table; every action runs until it is stopped."""

    def __init__(self) -> None:
        self._stopped: dict[Action, asyncio.Event] = {}  # each is set when its action starts again

    def is_stopped(self, action: Action) -> bool:
        return action in self._stopped

    def stop(self, action: Action) -> None:
        self._stopped.setdefault(action, asyncio.Event())

    def start(self, action: Action) -> None:
        if started := self._stopped.pop(action, None):
            started.set()

    async def wait_until_going(self, action: Action) -> None:
        if started := self._stopped.get(action):
            await started.wait()

    def check(self, action: Action) -> None:
        """Raises Aborted while the action is stopped."""
        if self.is_stopped(action):
            raise Aborted(f"{_REFUSALS[action]} by SYSTEM STOP {action}: run SYSTEM START {action} to resume")
