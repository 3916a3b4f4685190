"""The ClickHouse releases that the model can follow, and what changed in them besides the defaults of queries.

A release is named by its year and month, as in `25.8`. The SQL engine knows the query defaults of each
(`release_defaults`). A server must not wait for the engine, so the table defaults that matter are repeated here.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import TypeVar

from replica.api.commands import CreateTable, CreateView, Engine
from replica.api.errors import BadArguments
from replica.protocol.configured import Configured

T = TypeVar("T")
Version = tuple[int, int]

OLDEST = "24.8"
NEWEST = "26.11"  # that of the SQL engine
CURRENT = "current"

# The first release with each behavior.
MARKED_HTTP_ERRORS = (24, 11)  # an error after status 200 begins with __exception__, and breaks the response
LARGER_WINDOW = (25, 9)
SHORTER_WINDOW = (25, 10)
TAGGED_HTTP_ERRORS = (25, 11)  # that error also has the value of X-ClickHouse-Exception-Tag
OWN_ASYNC_IDS = (26, 1)  # each asynchronous insert has an id of its own, in every table and view
DOUBLE_IDS = (26, 2)  # a block has the old id of its part, and the unified id of the inserted rows
UNIFIED_IDS = (26, 6)
FIXED_ID_CACHE = (26, 7)  # use_async_block_ids_cache is ignored
CHECKED_DIMENSIONS = (26, 7)  # AggregatingMergeTree refuses a column that is neither key nor aggregate
ATOMIC_CREATE = (26, 8)  # a failed CREATE … AS SELECT leaves no table; 26.7 may have this too
ATOMIC_POPULATE = (26, 8)

_VERSION = re.compile(r"v?([0-9]{2})\.([0-9]{1,2})(?:\.(?:[0-9]+|x))*(?:[-.][a-z][a-z0-9.-]*)?")


def parse_release(text: str) -> str:
    """Return the release of a version such as 25.3.2.39 or v25.8-lts, or `CURRENT`. Raises BadArguments."""
    name = text.strip().lower()
    if name == CURRENT:
        return CURRENT
    found = _VERSION.fullmatch(name)
    if not found or not 1 <= int(found[2]) <= 12:
        raise BadArguments(f"{text!r} is not a ClickHouse version such as 25.8 or 25.3.2.39, or {CURRENT}")
    release = f"{int(found[1])}.{int(found[2])}"
    if is_before(release, _version(OLDEST)):
        raise BadArguments(f"The model has the defaults of ClickHouse {OLDEST} and later, and not those of {release}")
    return release


def is_before(release: str, change: Version) -> bool:
    """Return True if the release lacks a change. An empty name stands for `CURRENT`, which has all."""
    return release not in ("", CURRENT) and _version(release) < change


def is_earlier(release: str) -> bool:
    """Return True if the release is older than the SQL engine. A later one gets the engine's defaults."""
    return is_before(release, _version(NEWEST))


def with_release_defaults(definition: T, release: str, configured: Configured | None = None) -> T:
    """Write the release's defaults into the settings of a new table, except those that the configuration sets."""
    if is_earlier(release) and isinstance(definition, CreateView):
        return replace(definition, inner=with_release_defaults(definition.inner, release, configured))
    if is_earlier(release) and isinstance(definition, CreateTable):
        is_replicated = definition.engine is Engine.REPLICATED_MERGE_TREE
        overridden = configured.table_defaults(is_replicated=is_replicated) if configured else {}
        defaults = table_defaults(release, is_replicated=is_replicated)
        kept = {name: text for name, text in defaults.items() if name not in overridden}
        return replace(definition, settings={**kept, **definition.settings})
    return definition


def table_defaults(release: str, *, is_replicated: bool) -> dict[str, str]:
    """Return the release's other defaults of deduplication (SettingsChangesHistory.cpp, ServerSettings.cpp)."""
    defaults = {}
    if is_before(release, DOUBLE_IDS):
        defaults["insert_deduplication_version"] = "old_separate_hashes"
    elif is_before(release, UNIFIED_IDS):
        defaults["insert_deduplication_version"] = "compatible_double_hashes"
    if is_replicated and is_before(release, LARGER_WINDOW):
        defaults["replicated_deduplication_window"] = "1000"
    if is_replicated and is_before(release, SHORTER_WINDOW):
        defaults["replicated_deduplication_window_seconds"] = "604800"
    return defaults


def _version(release: str) -> Version:
    year, month = release.split(".")[:2]
    return int(year), int(month)
