"""system.disks: the one disk of this server."""

from __future__ import annotations

from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row

_COLUMNS = Columns.parse("""
    name String
    path String
    free_space UInt64
    total_space UInt64
    unreserved_space UInt64
    keep_free_space UInt64
    type String
    is_encrypted UInt8
    is_read_only UInt8
    is_remote UInt8
    is_broken UInt8
""")


async def _rows(asked: Asked) -> list[Row]:
    free, total = await asked.share.environment.disk.space()
    return [{"name": "default", "free_space": free, "total_space": total, "unreserved_space": free, "type": "Local"}]


DISKS = SystemTable(_COLUMNS, _rows)
