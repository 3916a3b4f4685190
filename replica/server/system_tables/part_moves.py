"""system.part_moves_between_shards: the moves from each table of this server, read from the coordinator."""

from __future__ import annotations

from coordinator.api import CoordinationError
from replica.api.errors import KeeperException
from replica.replication.keeper.part_moves import Task, read_tasks
from replica.replication.state.replicated import TableState
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row

_COLUMNS = Columns.parse("""
    database String
    table String
    task_name String
    task_uuid UUID
    create_time DateTime
    part_name String
    part_uuid UUID
    to_shard String
    dst_part_name String
    update_time DateTime
    state String
    rollback UInt8
    num_tries UInt32
    last_exception String
""")


async def _rows(asked: Asked) -> list[Row]:
    if not asked.replicated:
        return []
    session = asked.share.sessions.current
    if session is None:
        raise KeeperException("This server has no session with the coordinator at the moment")
    try:
        await session.sync("/")  # KILL must find a move that another replica has just started
        return [
            _row(table, task) for table in asked.replicated for task in await read_tasks(session, table.znodes.table)
        ]
    except CoordinationError as problem:
        raise KeeperException(f"The part moves could not be read: {problem}") from problem


def _row(table: TableState, task: Task) -> Row:
    move = task.move
    return {
        "database": table.database,
        "table": table.name,
        "task_name": task.name,
        "task_uuid": move.task_uuid,
        "create_time": move.create_time,
        "part_name": str(move.part_name),
        "part_uuid": move.part_uuid,
        "to_shard": move.to_shard,
        "dst_part_name": move.dst_part_name,
        "update_time": move.update_time,
        "state": str(move.state),
        "rollback": int(move.rollback),
        "num_tries": move.num_tries,
        "last_exception": move.last_exception,
    }


PART_MOVES = SystemTable(_COLUMNS, _rows)
