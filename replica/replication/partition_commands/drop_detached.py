"""DROP DETACHED PARTITION and PART: removes folders from `detached/` of the server that is asked.

ClickHouse: MergeTreeData.cpp, `dropDetached`.
"""

from __future__ import annotations

from replica.api.commands import DropDetached
from replica.api.errors import SupportIsDisabled
from replica.replication.partition_commands.meant_partition import meant_partition
from replica.replication.state.stored_table import StoredTable
from replica.storage.parts.file_names import ATTACHING_PREFIX, DELETING_PREFIX
from replica.storage.runtime.cancellation import to_the_end


async def drop_detached(table: StoredTable, command: DropDetached) -> None:
    """Remove one folder, or those of a partition for whatever reason they are there.

    Raises SupportIsDisabled unless it is allowed, IncorrectFileName, BadDataPartName for one that is not there.
    """
    if not command.allow_drop_detached:
        raise SupportIsDisabled("DROP DETACHED is disabled: add SETTINGS allow_drop_detached = 1")
    detached = table.store.detached
    if command.part:
        await to_the_end(detached.remove(command.part))
        return
    meant = await meant_partition(table, command.partition, command.partition_id)
    for each in await detached.names():
        busy = each.folder.startswith((ATTACHING_PREFIX, DELETING_PREFIX))
        if each.part is not None and not busy and meant in (None, each.part.partition_id):
            await to_the_end(detached.remove(each.folder))
