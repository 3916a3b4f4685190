"""system.metrics: the current values of the server's gauges."""

from __future__ import annotations

from replica.protocol.pool_kinds import POOL_METRICS
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row
from replica.server.system_tables.distribution_queue import queue_rows

_COLUMNS = Columns.parse("""
    metric String
    value Int64
    description String
    name String
""")

_OF_SEND_QUEUES = {
    "DistributedFilesToInsert": ("data_files", "Files in the send queues of Distributed tables."),
    "DistributedBytesToInsert": ("data_compressed_bytes", "Bytes in the send queues of Distributed tables."),
    "BrokenDistributedFilesToInsert": ("broken_data_files", "Queued files that were moved to broken/."),
    "BrokenDistributedBytesToInsert": ("broken_data_compressed_bytes", "Bytes of the files in broken/."),
}


async def _rows(asked: Asked) -> list[Row]:
    queues = await queue_rows(asked)
    sending = sum(queue.is_sending for table in asked.distributed for queue in table.queues.values())
    metrics = [
        (
            "MaxAllocatedEphemeralLockSequentialNumber",
            asked.share.metrics.max_allocated_ephemeral_lock_sequential_number,
            "The highest block number allocated by an insert; the maximum is 2147483647.",
        ),
        ("DistributedSend", sending, "Send queues that are sending now."),
        *((name, sum(row[column] for row in queues), text) for name, (column, text) in _OF_SEND_QUEUES.items()),
    ]
    for kind, pool in asked.share.pools.by_kind.items():
        metrics.append((POOL_METRICS[kind].used, pool.running, f"Used slots of the {kind} pool."))
        metrics.append((POOL_METRICS[kind].size, pool.capacity, f"Slots of the {kind} pool."))
    return [{"metric": name, "value": value, "description": text, "name": name} for name, value, text in metrics]


METRICS = SystemTable(_COLUMNS, _rows)
