"""What only servers know: attempts, exceptions, running work and parts."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any

from clickhouse_sim.access.redaction import HIDDEN, redacted, without_strings
from clickhouse_sim.inspector.sources.secrets import string_tags
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport
from replica.protocol.pool_kinds import POOL_METRICS

PART_HASH = "uncompressed_hash_of_compressed_files"
PER_SERVER = "per-server"
"""With this in its comment, a table or a view may differ between servers. The rest of a comment is not kept."""

_NAME = {"database": str, "table": str}
_RUNNING = {**_NAME, "result_part_name": str, "elapsed": float, "progress": float}
_SETTING: dict[str, type] = {"name": str, "value": str}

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
        **dict.fromkeys(("node_name", "type", "new_part_name", "source_replica"), str),
        **dict.fromkeys(("last_exception", "postpone_reason"), str),
        **dict.fromkeys(("last_attempt_time", "last_postpone_time"), str),
        **dict.fromkeys(("is_currently_executing", "num_tries", "num_postponed"), int),
    },
    "mutations": {**_NAME, "mutation_id": str, "is_done": int, "latest_fail_reason": str, "parts_to_do_names": list},
    "merges": {**_RUNNING, "merge_type": str, "is_mutation": int},
    "replicated_fetches": _RUNNING,
    "parts": {
        **_NAME,
        **dict.fromkeys(("name", "modification_time", "delete_ttl_info_min", PART_HASH), str),
        **dict.fromkeys(("active", "rows", "bytes_on_disk", "has_lightweight_delete"), int),
    },
    "detached_parts": {
        **_NAME,
        **dict.fromkeys(("name", "partition_id", "reason", "modification_time", "disk"), str),
        "bytes_on_disk": int,
    },
    "databases": {"name": str, "engine_full": str},
    "detached_tables": {**_NAME, "is_permanently": int},
    "dropped_tables": dict(_NAME),
    "distribution_queue": {
        **_NAME,
        **dict.fromkeys(("data_path", "last_exception"), str),
        **dict.fromkeys(
            ("is_blocked", "error_count", "data_files", "data_compressed_bytes", "broken_data_files"), int
        ),
    },
    "database_replicas": {
        **dict.fromkeys(("database", "zookeeper_path", "shard_name", "replica_name", "zookeeper_exception"), str),
        **dict.fromkeys(("is_readonly", "is_session_expired", "log_ptr", "total_replicas"), int),
    },
    "tables": {
        **dict.fromkeys(("database", "name", "uuid", "engine", "create_table_query", "comment"), str),
        **dict.fromkeys(("dependencies_database", "dependencies_table"), list),
        "string_tags": list,  # not a column: the result of `string_tags`
        "total_rows": int,
        "metadata_modification_time": str,
    },
    "disks": {"name": str, "free_space": int, "total_space": int, "is_broken": int},
    "macros": {"macro": str, "substitution": str},
    "replicated_merge_tree_settings": _SETTING,
    "metrics": {"metric": str, "value": int},
}
CLICKHOUSE_COLUMNS: dict[str, dict[str, type]] = {
    **COLUMNS,
    "clusters": {
        **dict.fromkeys(("cluster", "host_name"), str),
        **dict.fromkeys(("shard_num", "replica_num", "port", "is_local", "internal_replication"), int),
    },
    "merge_tree_settings": _SETTING,  # for releases without replicated_merge_tree_settings
    "errors": {"last_error_message": str, "last_error_time": str},  # only NO_REPLICA_HAS_PART
    "parts_columns": {**_NAME, "column": str, "type": str},  # the distinct rows of active parts
}
REQUIRED = ("replicas", "replication_queue")
DEFINITIONS = {"databases": "name", "tables": "database"}
"""Each has the column that names the database."""
SHARD_MACROS = ("shard", "layer", "cluster", "installation")
"""The replicas of a shard agree in these."""
WINDOW_SETTINGS = ("replicated_deduplication_window", "replicated_deduplication_window_seconds")
ASYNC_WINDOW_SETTINGS = (f"{WINDOW_SETTINGS[0]}_for_async_inserts", f"{WINDOW_SETTINGS[1]}_for_async_inserts")
_LIMITS = (
    *WINDOW_SETTINGS,
    *ASYNC_WINDOW_SETTINGS,
    "parts_to_delay_insert",
    "parts_to_throw_insert",
    "max_parts_in_total",
    "max_avg_part_size_for_too_many_parts",
)
SET_ASIDE = ("_broken_tables", "_broken_replicated_tables")
"""Recovery moves tables to the databases with these suffixes."""

_PASSWORD = re.compile(r":[^:@/\s]*@")  # in the old names of send queues: user:password@host:port
_SYSTEM_DATABASES = ("system", "information_schema", "INFORMATION_SCHEMA")
_DEFAULTS = {"is_leader": 1}  # a snapshot without the column must not look leaderless
_MAY_BE_UNKNOWN = {
    "tables": ("total_rows",),
    "detached_parts": ("bytes_on_disk",),
    "disks": ("is_broken",),
    "clusters": ("replica_num", "internal_replication"),
}
"""These are -1 if the value is NULL, or if the release or the snapshot lacks the column."""


def server_report(name: str, tables: Mapping[str, Iterable[Mapping[str, Any]]]) -> ServerReport:
    """Convert rows to `COLUMNS`, with defaults for the columns that a release lacks.

    A table that was not read stays absent, so that it is not taken for an empty one. Definitions, macros and
    settings are kept only if the diagnosis uses them.
    """
    read = [table for table in CLICKHOUSE_COLUMNS if table in tables]
    whole = database_names(tables.get("database_replicas", ()))

    def is_needed(table: str, row: Mapping[str, Any]) -> bool:
        match table:
            case "databases":
                return row["name"] in whole or row.get("engine_full", "").startswith("Replicated")
            case "tables":
                is_of_user = row["database"] not in _SYSTEM_DATABASES
                return is_of_user or row["engine"].startswith(("Replicated", "Distributed", "MaterializedView"))
            case "macros":
                return row["macro"] in (*SHARD_MACROS, "replica")
            case "merge_tree_settings" | "replicated_merge_tree_settings":
                return row["name"] in _LIMITS
            case "metrics":
                return any(row["metric"] in names for names in POOL_METRICS.values())
        return True

    rows = {table: [_typed(row, table) for row in tables[table] if is_needed(table, row)] for table in read}
    for row in rows.get("tables", ()):
        if not (is_checked(row["engine"]) or row["database"] in whole):
            row["create_table_query"] = ""
    return ServerReport(name, rows)


def is_checked(engine: str) -> bool:
    """Whether the diagnosis uses the definitions of such tables."""
    return engine.endswith("MergeTree") or engine in ("Distributed", "MaterializedView", "Null")


def database_names(replicas: Iterable[Mapping[str, Any]]) -> set[str]:
    """Return the databases in rows of system.database_replicas, and those that their recovery creates."""
    return {row["database"] + suffix for row in replicas for suffix in ("", *SET_ASIDE)}


def _typed(row: Mapping[str, Any], table: str) -> Row:
    columns = CLICKHOUSE_COLUMNS[table]
    typed = {name: kind(row.get(name, _DEFAULTS.get(name)) or kind()) for name, kind in columns.items()}
    if "data_path" in typed:
        for name in ("data_path", "last_exception"):
            typed[name] = _PASSWORD.sub(f":{HIDDEN}@", typed[name])
    for name in typed.keys() & {"create_table_query", "engine_full"}:
        typed[name] = without_strings(typed[name])
    if table == "tables" and "string_tags" not in row and is_checked(typed["engine"]):
        typed["string_tags"] = string_tags(str(row.get("create_table_query") or ""), typed["create_table_query"])
    if "shard_name" in typed:  # the error of a DDL statement can quote it
        typed["zookeeper_exception"] = redacted(without_strings(typed["zookeeper_exception"]))
    if "comment" in typed:
        typed["comment"] = PER_SERVER if PER_SERVER in typed["comment"] else ""
    for name in _MAY_BE_UNKNOWN.get(table, ()):
        if row.get(name) is None:
            typed[name] = -1
    return typed


def unix_time(text: str) -> float:
    """Convert a time in a system table. Return 0 if it is not one."""
    try:
        return datetime.fromisoformat(f"{text[:19]}+00:00").timestamp()
    except ValueError:
        return 0
