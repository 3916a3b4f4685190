"""Statements that change stored rows."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Mutate:
    """A mutation. `commands` is the SQL that follows `ALTER TABLE name`; the result has its `mutation_id`.

    `mutations_sync`: 0 returns when the mutation is recorded, 1 when this replica has finished it, 2 when all have,
    3 when all active ones have. `settings` are the query settings that affect its validation.
    CLEAR COLUMN waits like an ALTER, for which `inactive_timeout` is as in DropPartition.
    """

    database: str
    table: str
    commands: str
    mutations_sync: int = 0
    settings: dict[str, str] = field(default_factory=dict)
    inactive_timeout: float | None = None


@dataclass(frozen=True, slots=True)
class KillMutation:
    """KILL MUTATION for one row of system.mutations. The result has its `kill_status`."""

    database: str
    table: str
    mutation_id: str
