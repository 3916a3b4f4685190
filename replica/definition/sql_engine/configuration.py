"""The engine's configuration files: limits, and a user without access to external sources."""

from __future__ import annotations

from pathlib import Path

from replica.definition.sql_engine.port import Limits

FILE_SETTINGS = (
    "allow_python_table_function",
    "format_schema",
    "format_schema_source",
    "format_avro_schema_registry_url",
    "format_template_resultset",
    "format_template_row",
    "input_format_record_errors_file_path",
    "output_format_schema",
    "rename_files_after_processing",
)
"""Settings that reach a file, a URL or the Python interpreter. They cannot be changed."""

WITH_TABLES = "SET ROLE ALL"
"""Lets a session use permanent tables. Others must not, since the mirror's are current only under a lease."""

_ALWAYS = (
    "GRANT SHOW TABLES, SHOW DATABASES, CREATE ARBITRARY TEMPORARY TABLE, OPTIMIZE, KILL QUERY ON *.*",
    "GRANT SELECT ON system.*",
)
_PRIVILEGES = (
    "SHOW, SELECT, INSERT, ALTER TABLE, ALTER VIEW, CREATE DATABASE, CREATE TABLE, CREATE VIEW, "
    "DROP DATABASE, DROP TABLE, DROP VIEW, TRUNCATE, "
    "SYSTEM MERGES, SYSTEM TTL MERGES, CREATE DICTIONARY, DROP DICTIONARY, dictGet"
)
# These pools grow with the number of parts, to 50 threads or more. On Linux, each thread keeps three files open.
_POOL_SIZES = (
    "max_active_parts_loading_thread_pool_size",
    "max_parts_cleaning_thread_pool_size",
    "load_marks_threadpool_pool_size",
    "threadpool_local_fs_reader_pool_size",
)
_POOL_THREADS = 4
_MERGING = ("", "Replacing", "Summing", "Aggregating", "Collapsing", "VersionedCollapsing", "Coalescing")
_ENGINES = ("Memory", "Null", "Atomic", "Alias", "Merge", "Join", "Set", *(f"{mode}MergeTree" for mode in _MERGING))


def write_configuration(folder: Path, limits: Limits, time_zone: str = "UTC") -> Path:
    """Write the files and return the main one."""
    profile = {
        "allow_python_table_function": 0,
        "max_execution_time": limits.seconds,
        "max_memory_usage": limits.memory_bytes,
        "max_query_size": 2**28,  # parameters and views are expanded into the text
        "max_parser_depth": 2000,  # the canonical text of `a + b + …` has parentheses around each operator
        "fsync_metadata": 0,
        "output_format_parallel_formatting": 0,  # its threads take a third of a small query's time
        "implicit_select": 0,
        "mutations_sync": 0,
        "allow_introspection_functions": 0,
        "constraints": {name: {"readonly": ""} for name in FILE_SETTINGS},
    }
    grants = [*_ALWAYS, "GRANT tables", *(f"GRANT TABLE ENGINE ON {engine}" for engine in _ENGINES)]
    roles = {"tables": {"grants": {"query": f"GRANT {_PRIVILEGES} ON *.*"}}}
    user = {"password": "", "profile": "default", "networks": {"ip": "::/0"}, "grants": {"query": grants}}
    users, main = folder / "users.xml", folder / "config.xml"
    users.write_text(
        _xml("clickhouse", {"profiles": {"default": profile}, "roles": roles, "users": {"default": user}})
    )
    server = {
        "users_config": users.name,
        "timezone": time_zone,
        "database_atomic_delay_before_drop_table_sec": 0,
        "max_server_memory_usage": 2 * limits.memory_bytes,
        **dict.fromkeys(_POOL_SIZES, _POOL_THREADS),
        "access_control_improvements": {"table_engines_require_grant": 1},
    }
    main.write_text(_xml("clickhouse", server))
    return main


def _xml(tag: str, content: object) -> str:
    if isinstance(content, list):
        return "".join(_xml(tag, each) for each in content)
    inner = "".join(_xml(*item) for item in content.items()) if isinstance(content, dict) else content
    return f"<{tag}>{inner}</{tag}>"
