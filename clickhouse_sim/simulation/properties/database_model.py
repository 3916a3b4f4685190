"""A reference model of the tables of a Replicated database, computed from the committed statements alone."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

from replica.api.commands import (
    AlterSettings,
    AlterTable,
    AttachTable,
    Command,
    CreateTable,
    CreateView,
    Definition,
    DetachTable,
    DropTable,
    RenameTable,
)
from replica.cluster.database.metadata import is_replicated
from replica.definition.metadata.inner_table import with_inner_name


@dataclass(slots=True)
class ModelTable:
    """`columns` has the comment of each column, and `inner` names the table that a view owns."""

    uuid: str
    is_replicated: bool
    columns: dict[str, str]
    comment: str
    settings: dict[str, str]
    inner: str = ""

    @classmethod
    def of(cls, table: Definition) -> ModelTable:
        assert isinstance(table, CreateTable | CreateView)
        columns = {column.name: column.comment for column in table.columns}
        if isinstance(table, CreateView):
            return cls(table.uuid, False, columns, table.comment, {}, with_inner_name(table).target_table)
        settings = {name: value for name, value in table.settings.items() if name != "index_granularity"}
        return cls(table.uuid, is_replicated(table), columns, table.comment, settings)


class DatabaseModel:
    """`diverged` has the UUIDs of the tables with an ALTER that was trimmed before some shard had executed it."""

    def __init__(self) -> None:
        self.tables: dict[str, ModelTable] = {}
        self.detached: dict[str, ModelTable] = {}
        self.diverged: set[str] = set()

    def apply(self, command: Command) -> None:
        """Raises KeyError for a statement about a table that does not exist."""
        tables = self.tables
        match command:
            case CreateTable() | CreateView():
                if command.table in tables:
                    self.apply(DropTable(command.database, command.table))
                tables[command.table] = ModelTable.of(command)
                if isinstance(command, CreateView) and (inner := with_inner_name(command).inner):
                    self.apply(inner)
            case DropTable():
                tables.pop(tables.pop(command.table).inner, None)
            case RenameTable(exchange=True):
                tables[command.table], tables[command.to_table] = tables[command.to_table], tables[command.table]
            case RenameTable():
                tables[command.to_table] = tables.pop(command.table)
            case DetachTable():
                self.detached[command.table] = tables.pop(command.table)
            case AttachTable():
                tables[command.table] = self.detached.pop(command.table)
            case AlterSettings():
                self.storage(command.table).settings.update(command.modified)
            case AlterTable():
                _alter(tables[command.table], command.actions[0])

    def storage(self, name: str) -> ModelTable:
        """Return the table, or the inner table of a view."""
        return self.tables[self.tables[name].inner or name]

    def difference(self, definitions: Mapping[str, Definition]) -> str:
        for name in sorted({*definitions, *self.tables}):
            expected, found = self.tables.get(name), ModelTable.of(definitions[name]) if name in definitions else None
            if expected and found and expected.uuid in self.diverged:
                found = replace(found, columns=expected.columns)
            if repr(found) != repr(expected):  # the order of columns counts
                return f"{name} is {found}, but should be {expected}"
        return ""


def _alter(table: ModelTable, action: str) -> None:
    match [word.strip("()`'") for word in action.split()]:
        case ["ADD", "COLUMN", name, _]:
            table.columns[name] = ""
        case ["DROP", "COLUMN", name]:
            table.columns.pop(name, None)
        case ["COMMENT", "COLUMN", name, comment]:
            table.columns[name] = comment
        case ["MODIFY", "COMMENT", comment]:
            table.comment = comment
        case _:
            raise ValueError(f"the model does not know {action}")
