"""system.database_replicas. Unlike in ClickHouse, `zookeeper_exception` also has the error that stops the replica."""

from __future__ import annotations

from coordinator.api import CoordinationError
from replica.cluster.database.worker import DatabaseWorker
from replica.cluster.ddl_queue.entry import ExecutionStatus
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row

_COLUMNS = Columns.parse("""
    database String
    is_readonly UInt8
    max_log_ptr Int32
    replica_name String
    replica_path String
    zookeeper_path String
    shard_name String
    log_ptr Int32
    total_replicas UInt32
    zookeeper_exception String
    is_session_expired UInt8
""")


async def _rows(asked: Asked) -> list[Row]:
    return [await _row(worker, asked) for worker in asked.database_workers]


async def _row(worker: DatabaseWorker, asked: Asked) -> Row:
    znodes, numbers, error = worker.znodes, {}, ""
    if session := asked.share.sessions.current:
        try:
            *pointers, replicas = await session.get_many([znodes.max_log_ptr, znodes.log_ptr, znodes.replicas])
            for column, znode in zip(("max_log_ptr", "log_ptr"), pointers, strict=True):
                numbers[column] = int(znode[0]) if znode and znode[0].isdigit() and len(znode[0]) < 10 else 0
            numbers["total_replicas"] = replicas[1].num_children if replicas else 0
        except CoordinationError as problem:
            error = str(problem)
    if worker.error:
        error = ExecutionStatus.of(worker.error).message
    return {
        "database": worker.name,
        "is_readonly": int(not worker.is_active),
        "replica_name": znodes.name.partition("|")[2],
        "replica_path": znodes.replica,
        "zookeeper_path": znodes.root,
        "shard_name": znodes.shard,
        "zookeeper_exception": error.encode(errors="replace").decode(),
        "is_session_expired": int(not (session and session.alive)),
        **numbers,
    }


DATABASE_REPLICAS = SystemTable(_COLUMNS, _rows)
