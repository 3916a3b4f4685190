"""What the machinery of one table that is not replicated shares: its block numbers and its deduplication log.

ClickHouse: StorageMergeTree. `replica.server.engines.merge_tree` owns one.
"""

from __future__ import annotations

import asyncio
import logging

from replica.api.commands import CreateTable, InsertOptions
from replica.api.errors import Aborted
from replica.dedup.local_log import LocalLog
from replica.dedup.mode import Deduplication, deduplication_of
from replica.protocol.part_name import MAX_BLOCK_NUMBER, PartName
from replica.replication.state.stored_table import ServerShare, StoredTable
from replica.storage.parts.file_names import table_folder
from replica.storage.parts.local_log_files import LocalLogFiles

log = logging.getLogger(__name__)


class PlainState(StoredTable):
    """The state of one table that is on this server only.

    Under the lock `committing` parts come and go, and the log is written: so parts become active in the order of
    their numbers, and no merge can pass over one that is still to come (ClickHouse: the lock of the data parts).
    """

    commit_failure = Aborted

    def __init__(self, server: ServerShare, definition: CreateTable) -> None:
        super().__init__(server, definition)
        self.committing = asyncio.Lock()
        self.known_blocks = LocalLog(0, {})
        self._log_files = LocalLogFiles(server.environment.disk, table_folder(definition.database, definition.table))
        self._last_block_number = 0

    async def load_parts(self) -> None:
        """Find the parts on disk. As in ClickHouse, block numbers continue after the highest in any part."""
        await self.store.load(self.now())
        numbers = (max(part.name.max_block, part.name.mutation) for part in self.store.parts())
        self.skip_block_numbers(max(numbers, default=0))

    async def load_log(self) -> None:
        """Read the deduplication log, and skip its block numbers so that no new part takes a name that it uses."""
        self.known_blocks = await self._log_files.load(self._window, fsync=self.store.fsync)
        self.skip_block_numbers(self.known_blocks.last_block_number())
        await self._save_log_if_possible()

    @property
    def _window(self) -> int:
        return self.structure.settings.non_replicated_deduplication_window

    def next_block_number(self) -> int:
        """The numbers of all partitions are one sequence. One that is not used is a gap."""
        self._last_block_number += 1
        return self._last_block_number

    def skip_block_numbers(self, last: int) -> None:
        """Make the next block number higher than `last`."""
        self._last_block_number = max(self._last_block_number, last)

    def forget_partition(self, partition_id: str) -> None:
        """Let no block of the partition be known any more."""
        self.known_blocks.drop(PartName.drop_range(partition_id, MAX_BLOCK_NUMBER))

    async def save_log(self) -> None:
        """Bring the deduplication log to the disk, as durably as the parts are. Raises OSError."""
        await self._log_files.save(self.known_blocks, fsync=self.store.fsync)

    async def resize_log(self) -> None:
        """Go by the window that the settings have now. What cannot be written is written with the next insert."""
        async with self.committing:
            self.known_blocks.resize(self._window)
            await self._save_log_if_possible()

    async def _save_log_if_possible(self) -> None:
        try:
            await self.save_log()
        except OSError as problem:
            log.warning("%s: the deduplication log cannot be written: %s", self.full_name, problem)

    def check_alterable(self) -> None:
        self.requests.check()

    def deduplication(self, options: InsertOptions, *, is_async: bool) -> Deduplication:
        asked = deduplication_of(options, is_async=is_async)
        return asked.in_table(self._window, "non_replicated_deduplication_window")

    def attached_part_id(self, partition_id: str, content_hash: bytes) -> str:
        return ""
