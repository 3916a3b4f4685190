"""A non-replicated table (ENGINE = MergeTree). It needs no session, and has its own deduplication log.

ClickHouse: StorageMergeTree.
"""

from __future__ import annotations

import asyncio

from replica.api.commands import CreateTable, OptimizeTable, PartitionCommand
from replica.api.errors import ClickHouseError
from replica.replication.background.old_parts import delete_old_parts
from replica.replication.merges.non_replicated import PlainMerges
from replica.replication.mutations.non_replicated import load_local_mutations
from replica.replication.partition_commands.plain import carry_out_plain
from replica.replication.partition_commands.replace_local import settle_replacement
from replica.replication.state.non_replicated import PlainState
from replica.replication.state.optimize import asked_by
from replica.replication.state.stored_table import ServerShare
from replica.server.engines.with_parts import TableWithParts
from replica.storage.runtime.cancellation import resume_cancellation

_RETRY_SECONDS = 10.0


class PlainTable(TableWithParts[PlainState]):
    """A table: `load` it at every start, then let it `begin`."""

    def __init__(self, server: ServerShare, definition: CreateTable) -> None:
        """Raises the ClickHouseError of whatever is wrong in the definition."""
        super().__init__(PlainState(server, definition))
        self._merges = PlainMerges(self.state)
        self.is_readable = False

    async def load(self) -> None:
        """Find the parts and the deduplication log on disk. After an error, the table may be `is_readable`."""
        await self.state.load_parts()
        await settle_replacement(self.state)
        self.is_readable = True
        await self.state.load_log()
        await load_local_mutations(self.state)

    def begin(self, tasks: asyncio.TaskGroup) -> None:
        """Merge and clean up in the task group until `shut_down`, or until that is cancelled."""
        self._life = tasks.create_task(self._run())

    async def _run(self) -> None:
        while True:
            try:
                async with asyncio.TaskGroup() as tasks:
                    running = map(tasks.create_task, (self._merges.run(), delete_old_parts(self.state)))
                    await asyncio.wait(list(running))
            except Exception as problem:  # a bug must not stop the other tables
                message = f"{self.state.full_name}: its merges and cleanup failed"
                asyncio.get_running_loop().call_exception_handler({"message": message, "exception": problem})
                resume_cancellation()
            await asyncio.sleep(_RETRY_SECONDS)

    async def shut_down(self, refusal: ClickHouseError) -> None:
        """Stop background work and waits, and answer later requests with `refusal`. Running inserts finish."""
        await self._stop_background_work()
        await self.state.requests.end(refusal)

    async def optimize(self, command: OptimizeTable) -> list[dict[str, str]]:
        """Merge what OPTIMIZE asks for. Raises as `PlainMerges.optimize`, and what is wrong with the command."""
        asked = await asked_by(command, self.state)
        return [each.to_row() for each in await self.state.requests.wait_for(self._merges.optimize(asked))]

    async def alter_partition(self, command: PartitionCommand) -> None:
        """Execute a command on whole partitions or parts. Raises as `carry_out_plain`."""
        await self.state.requests.wait_for(carry_out_plain(self.state, command))

    async def alter_settings(self, definition: CreateTable) -> None:
        await super().alter_settings(definition)
        await self.state.resize_log()
