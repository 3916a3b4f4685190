"""What only servers know: attempts, exceptions, running work and parts."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport

_NAME = {"database": str, "table": str}
_RUNNING = {**_NAME, "result_part_name": str, "elapsed": float, "progress": float}

COLUMNS: dict[str, dict[str, type]] = {
    "replicas": {
        **_NAME,
        **dict.fromkeys(
            ("zookeeper_path", "replica_name", "last_queue_update_exception", "zookeeper_exception"), str
        ),
        "load_error": str,  # not a column: the entry of system.errors that explains why it is read-only
        "is_readonly": int,
        "is_session_expired": int,
        "is_leader": int,
    },
    "replication_queue": {
        **_NAME,
        **dict.fromkeys(("node_name", "last_exception", "postpone_reason"), str),
        **dict.fromkeys(("last_attempt_time", "last_postpone_time"), str),
        **dict.fromkeys(("is_currently_executing", "num_tries", "num_postponed"), int),
    },
    "mutations": {**_NAME, "mutation_id": str, "is_done": int, "latest_fail_reason": str, "parts_to_do_names": list},
    "merges": {**_RUNNING, "merge_type": str, "is_mutation": int},
    "replicated_fetches": _RUNNING,
    "parts": {**_NAME, "name": str, "active": int, "rows": int},
    "detached_parts": {**_NAME, "name": str, "partition_id": str, "reason": str},
    "detached_tables": dict[str, type](_NAME),
    "distribution_queue": {
        **_NAME,
        **dict.fromkeys(("data_path", "last_exception"), str),
        **dict.fromkeys(("is_blocked", "error_count", "data_files", "broken_data_files"), int),
    },
}
CLICKHOUSE_COLUMNS: dict[str, dict[str, type]] = {
    **COLUMNS,
    "dropped_tables": dict(_NAME),  # the model drops tables at once
    "clusters": {"cluster": str, "shard_num": int, "host_name": str, "port": int, "is_local": int},
}
REQUIRED = ("replicas", "replication_queue")

_PASSWORD = re.compile(r":[^:@/\s]*@")  # in the old names of send queues: user:password@host:port
_DEFAULTS = {"is_leader": 1}  # a snapshot without the column must not look leaderless


def server_report(name: str, tables: Mapping[str, Iterable[Mapping[str, Any]]]) -> ServerReport:
    """Convert rows to `COLUMNS`, with defaults for the columns that a release lacks.

    A table that was not read stays absent, so that it is not taken for an empty one.
    """
    read = {table: columns for table, columns in CLICKHOUSE_COLUMNS.items() if table in tables}
    return ServerReport(name, {table: [_typed(row, read[table]) for row in tables[table]] for table in read})


def _typed(row: Mapping[str, Any], columns: dict[str, type]) -> Row:
    typed = {name: kind(row.get(name, _DEFAULTS.get(name)) or kind()) for name, kind in columns.items()}
    for name in ("data_path", "last_exception") if "data_path" in typed else ():
        typed[name] = _PASSWORD.sub(f":{HIDDEN}@", typed[name])
    return typed
