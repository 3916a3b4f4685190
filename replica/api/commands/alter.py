"""ALTER TABLE statements that change the definition of a table or view."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class AlterTable:
    """Apply `actions`, such as `ADD COLUMN a UInt8`, atomically; no rows.

    `settings` are those of the query. With `wait_for_peers`, the other active replicas get a few seconds to apply
    the new metadata, so that DDL sent to all servers next can rely on it.
    """

    database: str
    table: str
    actions: tuple[str, ...]
    settings: Mapping[str, str] = field(default_factory=dict)
    alter_sync: int = 1
    wait_for_peers: bool = False
    inactive_timeout: float | None = None


@dataclass(frozen=True, slots=True)
class ModifyQuery:
    """Replace the SELECT of a materialized view; no rows. The fields are those of `CreateView`."""

    database: str
    table: str
    source_database: str
    source_table: str
    select: str
    joined: tuple[tuple[str, str], ...] = ()
