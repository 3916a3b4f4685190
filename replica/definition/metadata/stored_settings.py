"""ClickHouse's MergeTree settings that the model does not act on.

Most tune file layout, caches or timing, and are only stored. The others are refused unless they keep their default.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from functools import cache, lru_cache

from replica.api.errors import Aborted, ClickHouseError, NotImplementedInModel
from replica.definition.metadata.clauses import settings_text
from replica.definition.sql_engine.engine import connect

UNCHECKED = frozenset(("storage_policy", "disk", "auto_statistics_types", "default_compression_codec"))
"""Any value is accepted, because the valid ones depend on a server's configuration or build."""

READONLY = frozenset(("index_granularity_bytes", "enable_mixed_granularity_parts"))

_AFFECTS_RESULTS = re.compile(
    r"async_insert|table_readonly|table_disk|share_nested_offsets|max_partitions_to_read|max_concurrent_queries"
    r"|inactive_parts_to_throw_insert|max_table_size_\w+|min_free_disk_\w+|fault_probability_\w+"
    r"|execute_merges_on_single_replica_time_threshold|replicated_fetches_min_part_level"
    r"|detach_not_byte_identical_parts|merge_selector_algorithm"
    r"|add_implicit_sign_column_constraint_for_collapsing_engine"
    r"|enable_replacing_merge_with_cleanup_for_min_age_to_force_merge"
)
_ALIASES = {"allow_experimental_block_number_column": "enable_block_number_column"}  # no system table lists them
_MAY_BE_RAISED = ("max_parts_in_total",)  # limits that the model does not enforce


@cache
def clickhouse_defaults(table: str = "merge_tree_settings") -> Mapping[str, str]:
    """Return the names and values in one of the SQL engine's tables of settings."""
    with connect() as connection:
        values = dict(
            json.loads(connection.query(f"SELECT name, value FROM system.{table}", "JSONCompact").text)["data"]
        )
    return values | {alias: values[name] for alias, name in _ALIASES.items() if name in values}


def earlier_table_defaults(version: str) -> dict[str, str]:
    """Return the table defaults that `compatibility` changes (MergeTreeSettings.cpp, `applyCompatibilitySetting`).

    Each is the value before the first change after that version. An empty version means the current release.
    """
    if not version:
        return {}
    sql = """
        SELECT version, change.name, change.previous_value FROM system.settings_changes ARRAY JOIN changes AS change
        WHERE type = 'MergeTree'
    """
    with connect() as connection:
        history = json.loads(connection.query(sql, "JSONCompact").text)["data"]
    history.sort(key=lambda row: version_numbers(row[0]), reverse=True)
    earlier = {name: text for since, name, text in history if version_numbers(since) > version_numbers(version)}
    return {name: text for name, text in earlier.items() if text != clickhouse_defaults().get(name, text)}


def version_numbers(version: str) -> list[int]:
    return list(map(int, re.findall(r"[0-9]+", version)))


@lru_cache(maxsize=1024)
def check_stored_settings(settings: tuple[tuple[str, str], ...]) -> None:
    """Raise NotImplementedInModel for a setting that would affect results, and the engine's error for a bad value."""
    checked = {name: text for name, text in settings if name not in UNCHECKED}
    for name, text in checked.items():
        default = clickhouse_defaults()[name]
        lowered = name in _MAY_BE_RAISED and text.isdecimal() and float(text) < int(default)
        if lowered or (_AFFECTS_RESULTS.fullmatch(name) and text != default):
            raise NotImplementedInModel(
                f"Table setting {name} affects results and is not supported: remove it, or set it to {default}"
            )
    if checked:
        with connect() as connection:
            connection.query(
                f"CREATE TEMPORARY TABLE t (a UInt8) ENGINE = MergeTree ORDER BY a SETTINGS {settings_text(checked)}"
            )


@lru_cache(maxsize=64)
def stored_number(name: str, text: str) -> int:
    """Return the value that the SQL engine gives to a table setting of bytes or milliseconds, or raise its error."""
    of_same_type = "queue_max_wait_ms" if name.endswith("_ms") else "max_backup_bandwidth"
    sql = f"SELECT value FROM system.settings WHERE name = '{of_same_type}'"
    with connect() as connection:
        try:
            return max(0, int(connection.query(f"{sql} SETTINGS {settings_text({of_same_type: text})}").text))
        except Aborted:
            raise
        except ClickHouseError as error:  # its message names the other setting
            raise type(error)(f"Setting {name} takes a whole number, not {text!r}") from None
