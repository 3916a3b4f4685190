"""system.view_refreshes: the refreshable materialized views of this server."""

from __future__ import annotations

from replica.replication.refresh.task import RefreshTask, Status
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row

_COLUMNS = Columns.parse("""
    database String
    view String
    uuid UUID
    status String
    last_success_time Nullable(DateTime)
    last_success_duration_ms Nullable(UInt64)
    last_refresh_time Nullable(DateTime)
    last_refresh_replica String
    next_refresh_time Nullable(DateTime)
    exception String
    retry UInt64
    progress Nullable(Float64)
    read_rows Nullable(UInt64)
    read_bytes Nullable(UInt64)
    total_rows Nullable(UInt64)
    written_rows Nullable(UInt64)
    written_bytes Nullable(UInt64)
""")


async def _rows(asked: Asked) -> list[Row]:
    return sorted(map(_row, asked.refreshes), key=lambda row: (row["database"], row["view"]))


def _row(task: RefreshTask) -> Row:
    success = task.last_success
    return {
        "database": task.view.database,
        "view": task.view.table,
        "uuid": task.view.uuid,
        "status": str(task.status),
        "last_success_time": success and _time(success[0]),
        "last_success_duration_ms": success and max(0, int(success[1] * 1000)),
        "last_refresh_time": _time(task.last_attempt_time),
        "next_refresh_time": _time(task.next_time),
        "exception": task.failure.encode("utf-8", "backslashreplace"),
        "retry": task.failures,
        "progress": float(task.status is not Status.RUNNING and task.last_attempt_time is not None),
        "read_rows": task.read[0],
        "read_bytes": task.read[1],
        "total_rows": task.read[0],
        "written_rows": task.written[0],
        "written_bytes": task.written[1],
    }


def _time(seconds: float | None) -> int | None:
    return None if seconds is None else min(max(int(seconds), 0), 2**32 - 1)


VIEW_REFRESHES = SystemTable(_COLUMNS, _rows)
