"""The setting lightweight_delete_mode (InterpreterDeleteQuery.cpp).

ClickHouse can run DELETE FROM as a lightweight UPDATE, which writes a patch part. Here it is always a mutation, and
the mode decides only whether the statement is allowed and what it waits for.
"""

from __future__ import annotations

from collections.abc import Mapping

from replica.api.commands import CreateTable, Mutate
from replica.api.errors import SupportIsDisabled

DELETE_SETTINGS = ("lightweight_delete_mode", "enable_lightweight_update")

_PATCHED_MODES = ("", "Replacing", "Coalescing", "Collapsing", "VersionedCollapsing")
_BLOCK_COLUMNS = ("enable_block_number_column", "enable_block_offset_column")
_OFF = ("0", "false")


def lightweight_update_obstacle(merging_mode: str, settings: Mapping[str, str]) -> str:
    """Return why ClickHouse cannot write patch parts for such a table, or an empty string if it can."""
    if merging_mode not in _PATCHED_MODES:
        return f"a {merging_mode}MergeTree table has no lightweight updates"
    if any(settings.get(name, "0").lower() in _OFF for name in _BLOCK_COLUMNS):
        return f"the table must have {' = 1 and '.join(_BLOCK_COLUMNS)} = 1"
    return ""


def awaited_sync(table: CreateTable, statement: Mutate) -> int:
    """Return the `mutations_sync` that a statement waits with. Raises SupportIsDisabled."""
    mode = statement.settings.get("lightweight_delete_mode", "alter_update")
    if mode == "alter_update":
        return statement.mutations_sync
    obstacle = lightweight_update_obstacle(table.merging_mode, table.settings)
    if statement.settings.get("enable_lightweight_update", "1").lower() in _OFF:
        obstacle = "enable_lightweight_update is 0"
    if not obstacle:
        return 1  # a patch is visible at once on its own replica, and waits for no other
    if mode == "lightweight_update_force":
        raise SupportIsDisabled(
            f"DELETE FROM {table.table} cannot run as a lightweight update: {obstacle}. "
            "Set lightweight_delete_mode = 'lightweight_update' to fall back to a mutation"
        )
    return statement.mutations_sync
