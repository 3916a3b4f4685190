"""A table or view that is in the catalog but could not be loaded."""

from __future__ import annotations

from dataclasses import dataclass

from replica.api.commands import CreateTable, Definition, Engine
from replica.api.errors import TableIsReadOnly
from replica.protocol.znodes import ReplicaZnodes

_NO_UUID = "00000000-0000-0000-0000-000000000000"


@dataclass(frozen=True, slots=True)
class FailedTable:
    """`since` is the wall-clock time of the first failure. `znodes` are known only for a replicated table."""

    definition: Definition
    reason: str
    since: float
    znodes: ReplicaZnodes | None

    def error(self) -> TableIsReadOnly:
        name = f"{self.definition.database}.{self.definition.table}"
        return TableIsReadOnly(f"Table {name} is read-only on this replica: {self.reason}")


def unreadable_definition(database: str, table: str) -> CreateTable:
    """Return what stands in for a corrupted catalog file. It is enough to drop the table, and is never stored."""
    return CreateTable(database, table, (), "", "", "", uuid=_NO_UUID, engine=Engine.MERGE_TREE)


def is_unreadable(definition: Definition) -> bool:
    return definition == unreadable_definition(definition.database, definition.table)
