"""Drop the parts that merges and mutations have left without rows, as after a DELETE or an expired TTL.

A replicated table drops them through its log, so that every replica does the same.

ClickHouse: MergeTreeData.cpp, `clearEmptyParts`.
"""

from __future__ import annotations

import logging

from replica.api.errors import NoSuchDataPart, NotImplementedInModel, PartIsTemporarilyLocked
from replica.replication.partition_commands.drop_part import log_drop_part
from replica.replication.partition_commands.plain import drop_parts
from replica.replication.state.non_replicated import PlainState
from replica.replication.state.replicated import TableState
from replica.replication.state.stored_table import StoredTable
from replica.storage.parts.part_store import StoredPart
from replica.storage.runtime.cancellation import to_the_end

log = logging.getLogger(__name__)


async def drop_empty_parts(state: TableState) -> None:
    """Log a DROP_PART for each empty part, without waiting for it. Raises ClickHouseError and CoordinationError."""
    if not state.is_leader:
        return
    for part in _empty_parts(state):
        try:
            await log_drop_part(state, part.name, detach=False)
        except (NoSuchDataPart, PartIsTemporarilyLocked, NotImplementedInModel) as reason:
            log.debug("%s: empty part %s is not dropped now: %s", state.full_name, part.name, reason)


async def drop_empty_local_parts(state: PlainState) -> None:
    """Drop the empty parts of a non-replicated table at once. Raises OSError."""
    if _empty_parts(state):
        await to_the_end(drop_parts(state, lambda: _empty_parts(state), detach=False))


def _empty_parts(table: StoredTable) -> list[StoredPart]:
    structure = table.structure
    if not structure.settings.remove_empty_parts:
        return []
    merging = {source.name for merge in table.running.merges for source in merge.sources}
    # Any other empty part replaces a lost one, and stays as the record of that loss.
    merges_remove_rows = structure.merging.mode or structure.ttl_rules
    return [
        part
        for part in table.store.active_parts()
        if not part.rows and part.name not in merging and (merges_remove_rows or part.name.mutation)
    ]
