"""Clean up a non-replicated table: delete its outdated parts, finished mutations and empty parts.

A part that a merge has replaced stays on disk for `old_parts_lifetime`. `cleanup.py` does this job for a replicated
table.

ClickHouse: StorageMergeTree.cpp, `scheduleDataProcessingJob`; MergeTreeData.cpp, `clearOldPartsFromFilesystem`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging

from replica.api.commands import Action
from replica.replication.background.empty_parts import drop_empty_local_parts
from replica.replication.mutations.non_replicated import remove_old_local_mutations
from replica.replication.state.non_replicated import PlainState

log = logging.getLogger(__name__)


async def delete_old_parts(table: PlainState) -> None:
    """Clean up now and every `cleanup_delay_period` seconds. A change of settings restarts the period."""
    while True:
        await table.blockers.wait_until_going(Action.CLEANUP)
        table.cleanup_wanted.clear()
        settings = table.structure.settings
        try:
            for part in table.store.outdated_before(table.now() - settings.old_parts_lifetime):
                await table.delete(part)
            await remove_old_local_mutations(table)
            await drop_empty_local_parts(table)
        except OSError as problem:
            log.warning("%s: cannot delete old parts: %s", table.full_name, problem)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(max(1, settings.cleanup_delay_period)):
                await table.cleanup_wanted.wait()
