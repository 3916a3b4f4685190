"""The settings of an INSERT that decide which columns and blocks it has, with ClickHouse's defaults."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from clickhouse_sim.formats.blocks import MAX_INSERT_BLOCK_SIZE
from replica.definition.sql_engine.engine import ENGINE, connect

if TYPE_CHECKING:
    from replica.storage.runtime.insert_memory import Reservation

BLOCK_DEFAULTS = {
    "async_insert": 1,
    "async_insert_max_data_size": 10_485_760,
    "insert_allow_materialized_columns": 0,
    "max_block_size": 65_409,
    "max_insert_block_size": MAX_INSERT_BLOCK_SIZE,
    "min_insert_block_size_bytes": 268_402_944,
    "min_insert_block_size_rows": MAX_INSERT_BLOCK_SIZE,
    "use_strict_insert_block_limits": 0,
}
_ALIASES = {"max_insert_block_size": "max_insert_block_size_rows"}


def numeric_setting(changed: Mapping[str, str], name: str) -> int:
    text = changed.get(name) or changed.get(_ALIASES.get(name, name)) or str(BLOCK_DEFAULTS[name])
    if text.isdecimal():
        return int(text)
    with connect() as connection:  # for spellings such as `true` and `10M`
        connection.set({name: text})
        return int(connection.query(f"SELECT toUInt64(getSetting('{name}'))").text)


def engine_memory(settings: Mapping[str, str], memory: Reservation) -> dict[str, str]:
    """Return the setting that holds the engine to what an insert has left, since data can expand as it is parsed."""
    name = "max_memory_usage"
    limit = numeric_setting(settings, name) if name in settings else ENGINE.limits.memory_bytes
    return {name: str(max(1, int(memory.left)))} if memory.left < limit else {}
