"""system.detached_parts: the contents of `detached/` of each table of this server."""

from __future__ import annotations

import re

from replica.protocol.part_name import PartName
from replica.replication.state.stored_table import StoredTable
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row
from replica.storage.parts.detached import DetachedName
from replica.storage.parts.file_names import DETACHED, table_folder

_COLUMNS = Columns.parse("""
    database String
    table String
    partition_id Nullable(String)
    name String
    bytes_on_disk UInt64
    modification_time DateTime
    disk String
    path String
    reason Nullable(String)
    min_block_number Nullable(Int64)
    max_block_number Nullable(Int64)
    level Nullable(UInt32)
""")


async def _rows(asked: Asked) -> list[Row]:
    return [await _row(state, each) for state in asked.tables for each in await state.store.detached.names()]


async def _row(state: StoredTable, each: DetachedName) -> Row:
    row: dict[str, object] = {
        "database": state.database,
        "table": state.name,
        "name": each.folder,
        "bytes_on_disk": await state.store.detached.size(each.folder),
        "modification_time": int(await state.store.detached.written(each.folder)),
        "disk": "default",
        "path": f"{table_folder(state.database, state.name)}/{DETACHED}/{each.folder}",
    }
    # A second directory for one name shows its part too, although no statement accepts it.
    part = each.part or PartName.try_parse(re.sub(r"_try[0-9]+$", "", each.folder))
    if part is not None:
        row |= {
            "partition_id": part.partition_id,
            "reason": each.reason,
            "min_block_number": part.min_block,
            "max_block_number": part.max_block,
            "level": part.level,
        }
    return row


DETACHED_PARTS = SystemTable(_COLUMNS, _rows)
