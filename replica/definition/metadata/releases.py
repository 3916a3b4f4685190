"""The table defaults of earlier ClickHouse releases that affect deduplication (SettingsChangesHistory.cpp)."""

from __future__ import annotations

from dataclasses import replace
from typing import TypeVar

from replica.api.commands import CreateTable, CreateView, Engine
from replica.protocol.configured import Configured

T = TypeVar("T")

CURRENT = "current"
RELEASES = ("24.8", "25.8", CURRENT)

# The windows changed in 25.9 and 25.10, and unified ids came in 26.
_OLD_IDS = {"insert_deduplication_version": "old_separate_hashes"}
_OLD_WINDOW = {"replicated_deduplication_window": "1000", "replicated_deduplication_window_seconds": "604800"}


def with_release_defaults(definition: T, release: str, configured: Configured | None = None) -> T:
    """Write the release's defaults into the settings of a new table, except those that the configuration sets."""
    if release != CURRENT and isinstance(definition, CreateView):
        return replace(definition, inner=with_release_defaults(definition.inner, release, configured))
    if release != CURRENT and isinstance(definition, CreateTable):
        is_replicated = definition.engine is Engine.REPLICATED_MERGE_TREE
        overridden = configured.table_defaults(is_replicated=is_replicated) if configured else {}
        defaults = {**_OLD_IDS, **(_OLD_WINDOW if is_replicated else {})}
        kept = {name: text for name, text in defaults.items() if name not in overridden}
        return replace(definition, settings={**kept, **definition.settings})
    return definition
