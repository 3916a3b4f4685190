"""The tables and views that are loaded on a server: lookup by name, DESCRIBE and SHOW."""

from __future__ import annotations

from typing import Any

from replica.api.commands import (
    DescribeTable,
    ShowCreateTable,
)
from replica.api.errors import (
    BadArguments,
    CannotGetCreateTableQuery,
    NotImplementedInModel,
    UnknownTable,
)
from replica.engines.replicated_merge_tree import ReplicatedTable
from replica.engines.views import Table, Views
from replica.metadata.create_statement import create_statement
from replica.metadata.create_view import create_dependent_statement, engine_of
from replica.runtime.environment import QueryEngine
from replica.system_tables import SYSTEM_TABLES, system_table

DEFAULT_DATABASE = "default"
SYSTEM_DATABASE = "system"


class TableRegistry:
    """Tables and views by database and name. `TableLifecycle` adds and removes them."""

    def __init__(self, query_engine: QueryEngine | None) -> None:
        self.tables: dict[tuple[str, str], Table] = {}
        self.views = Views(self.tables, query_engine)

    def table(self, database: str, name: str) -> Table:
        """Return a table that stores rows. Raises UnknownTable; NotImplementedInModel for a view or an alias."""
        if (database, name) not in self.tables and (dependent := self.views.get((database, name))) is not None:
            raise NotImplementedInModel(
                f"{database}.{name} is a {engine_of(dependent)}: this statement requires a table, such as "
                f"{dependent.target_database}.{dependent.target_table}"
            )
        return self.views.storage((database, name))

    def replicated_table(self, database: str, name: str) -> ReplicatedTable:
        """Raises UnknownTable, and BadArguments for a table of another engine."""
        table = self.table(database, name)
        if not isinstance(table, ReplicatedTable):
            raise BadArguments(f"Table {table.state.full_name} ({table.definition.uuid}) is not replicated")
        return table

    def describe(self, command: DescribeTable) -> list[dict[str, Any]]:
        if command.database == SYSTEM_DATABASE:
            columns = system_table(command.table).columns.columns
            return [
                {"name": each.name, "type": each.type, "default_type": "", "default_expression": ""}
                for each in columns
            ]
        schema = self.views.schema((command.database, command.table))
        return [
            {
                "name": column.name,
                "type": column.type.text,
                "default_type": "" if column.default is None else "DEFAULT",
                "default_expression": column.default or "",
            }
            for column in schema.columns
        ]

    def show_create(self, command: ShowCreateTable) -> str:
        if command.database == SYSTEM_DATABASE:
            raise UnknownTable(f"There is no metadata of table {command.table} in database {SYSTEM_DATABASE}")
        dependent = self.views.get((command.database, command.table))
        if dependent is not None:
            return create_dependent_statement(dependent, self.views.columns(dependent))
        try:
            state = self.table(command.database, command.table).state
        except UnknownTable as problem:
            raise CannotGetCreateTableQuery(problem.message) from problem
        return create_statement(state.definition, state.structure)

    def list_tables(self) -> list[dict[str, Any]]:
        own = [
            {"database": database, "name": name, "engine": str(table.definition.engine)}
            for (database, name), table in sorted(self.tables.items())
        ]
        own += [{"database": each.database, "name": each.table, "engine": engine_of(each)} for each in self.views]
        system = [{"database": "system", "name": name, "engine": "System"} for name in sorted(SYSTEM_TABLES)]
        return own + system
