"""system.processes and system.query_log. They omit the columns that are not measured, such as `memory_usage`."""

from __future__ import annotations

from replica.protocol.time_zone import SERVER_ZONE
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row
from replica.storage.telemetry.query_log import Entry

_PROCESSES = Columns.parse("""
    is_initial_query UInt8
    user String
    query_id String
    initial_user String
    initial_query_id String
    interface UInt8
    http_user_agent String
    elapsed Float64
    is_cancelled UInt8
    read_rows Nullable(UInt64)
    read_bytes Nullable(UInt64)
    written_rows UInt64
    written_bytes UInt64
    query String
    query_kind String
    Settings Map(String, String)
    current_database String
""")
_QUERY_LOG = Columns.parse("""
    hostname LowCardinality(String)
    type Enum8('QueryStart' = 1, 'QueryFinish' = 2, 'ExceptionBeforeStart' = 3, 'ExceptionWhileProcessing' = 4)
    event_date Date
    event_time DateTime
    event_time_microseconds DateTime64(6)
    query_start_time DateTime
    query_start_time_microseconds DateTime64(6)
    query_duration_ms UInt64
    read_rows Nullable(UInt64)
    read_bytes Nullable(UInt64)
    written_rows UInt64
    written_bytes UInt64
    result_rows UInt64
    current_database LowCardinality(String)
    query String
    query_kind LowCardinality(String)
    exception_code Int32
    exception String
    is_initial_query UInt8
    user LowCardinality(String)
    query_id String
    initial_user LowCardinality(String)
    initial_query_id String
    interface UInt8
    http_user_agent LowCardinality(String)
    log_comment String
    Settings Map(LowCardinality(String), LowCardinality(String))
""")


def _common(entry: Entry) -> Row:
    query = entry.query
    return {
        "is_initial_query": 1,
        **dict.fromkeys(("user", "initial_user"), query.user),
        **dict.fromkeys(("query_id", "initial_query_id"), query.query_id),
        "interface": query.interface,
        "http_user_agent": query.http_user_agent,
        **{name: query.counts.get(name) for name in ("read_rows", "read_bytes", "written_rows", "written_bytes")},
        "query": query.query,
        "query_kind": query.query_kind,
        "Settings": list(query.settings.items()),
        "current_database": query.current_database,
    }


async def _processes(asked: Asked) -> list[Row]:
    if not asked.queries:
        return []
    return [
        {**_common(each), "elapsed": max(each.time - each.started, 0.0), "is_cancelled": int(each.is_cancelled)}
        for each in asked.queries.running()
    ]


async def _query_log(asked: Asked) -> list[Row]:
    if not asked.queries:
        return []
    return [
        {
            **_common(each),
            "hostname": asked.server_name,
            "type": each.query.type,
            "event_date": SERVER_ZONE.date_of(each.time),
            "event_time": int(each.time),
            "event_time_microseconds": int(each.time * 1e6),
            "query_start_time": int(each.started),
            "query_start_time_microseconds": int(each.started * 1e6),
            "query_duration_ms": max(int((each.time - each.started) * 1000), 0),
            "result_rows": each.query.counts.get("result_rows", 0),
            "exception_code": each.query.exception_code,
            "exception": each.query.exception,
            "log_comment": each.query.settings.get("log_comment", ""),
        }
        for each in asked.queries.entries()
    ]


PROCESSES = SystemTable(_PROCESSES, _processes)
QUERY_LOG = SystemTable(_QUERY_LOG, _query_log)
