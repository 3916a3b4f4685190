"""system.distribution_queue: one row for each send queue of each Distributed table."""

from __future__ import annotations

from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row

_COLUMNS = Columns.parse("""
    database String
    table String
    data_path String
    is_blocked UInt8
    error_count UInt64
    data_files UInt64
    data_compressed_bytes UInt64
    broken_data_files UInt64
    broken_data_compressed_bytes UInt64
    last_exception String
    last_exception_time DateTime
""")


async def queue_rows(asked: Asked) -> list[Row]:
    return [
        {
            "database": table.definition.database,
            "table": table.definition.table,
            "data_path": f"{queue.folder.path}/",
            "is_blocked": int(not table.sends_allowed.is_set()),
            "error_count": queue.error_count,
            "data_files": len(queue.folder.pending),
            "data_compressed_bytes": sum(queue.folder.pending.values()),
            "broken_data_files": len(queue.folder.broken),
            "broken_data_compressed_bytes": sum(queue.folder.broken.values()),
            "last_exception": queue.last_exception,
            "last_exception_time": int(queue.last_exception_time),
        }
        for table in asked.distributed
        for _, queue in sorted(table.queues.items())
    ]


DISTRIBUTION_QUEUE = SystemTable(_COLUMNS, queue_rows)
