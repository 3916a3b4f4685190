"""The databases, tables and views that are loaded on a server: lookup by name, DESCRIBE and SHOW."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from replica.api.commands import (
    ColumnDefinition,
    CreateAlias,
    CreateDatabase,
    CreateDistributed,
    CreatePlainView,
    CreateSpecialTable,
    CreateTable,
    CreateView,
    Definition,
    DescribeStorage,
    DescribeTable,
    ReloadDictionaries,
    ShowCreateTable,
    TableDefinition,
)
from replica.api.errors import (
    BadArguments,
    CannotGetCreateTableQuery,
    ClickHouseError,
    NotImplementedInModel,
    OnlyDeclared,
    UnknownTable,
    error_class,
)
from replica.cluster.database.worker import DatabaseWorker
from replica.definition.expression.engine_evaluator import looked_up
from replica.definition.metadata.clauses import comment_clause, described_column, engine_name, words
from replica.definition.metadata.create_statement import canonical, create_table_query
from replica.definition.metadata.create_view import create_dependent_query
from replica.definition.metadata.deployments import as_reported
from replica.definition.metadata.inner_table import inner_name
from replica.definition.metadata.merging import Merging
from replica.protocol.configured import Configured
from replica.protocol.quoting import backquote_if_needed
from replica.replication.state.dictionary import Dictionary
from replica.replication.state.memory import MemoryTable
from replica.server.engines.reads import Reads
from replica.server.engines.replicated_merge_tree import ReplicatedTable
from replica.server.engines.views import Forwarder, Name, Table, Views
from replica.server.system_tables import SYSTEM_TABLES, system_table
from replica.server.system_tables.databases import reported_engine
from replica.server.system_tables.tables import system_engine
from replica.storage.runtime.environment import QueryEngine

DEFAULT_DATABASE = "default"
SYSTEM_DATABASE = "system"


class TableRegistry:
    """Everything that has a name. `tables` are those of the MergeTree family."""

    def __init__(self, query_engine: QueryEngine | None) -> None:
        self.databases = {name: CreateDatabase(name) for name in (DEFAULT_DATABASE, SYSTEM_DATABASE)}
        self.replicated_databases: dict[str, DatabaseWorker] = {}
        self.tables: dict[Name, Table] = {}
        self.memory: dict[Name, MemoryTable] = {}
        self.detached: dict[Name, Definition] = {}
        self.permanently_detached: set[Name] = set()
        self.names_are_stable = asyncio.Event()  # requests wait for it, so that none sees half of a RENAME
        self.names_are_stable.set()
        self.views = Views(self.databases, self.tables, self.memory, query_engine)

    def definitions_in(self, database: str) -> dict[str, Definition]:
        """Return the attached tables and views of a database by name."""
        return {name[1]: self.views.stored(name) for name in self.views.names() if name[0] == database}

    def owned(self, database: str, name: str) -> Name:
        """Return the inner table of a view, or else the name itself. Raises UnknownDatabase and UnknownTable."""
        return inner_name(self.views.stored((database, name))) or (database, name)

    def table(self, database: str, name: str) -> Table:
        """Return a table that has parts. Raises as `Views.definition`, and NotImplementedInModel."""
        found = self.views.definition(self.owned(database, name))
        if isinstance(found, CreateSpecialTable) and found.is_declared:
            raise OnlyDeclared(
                f"{database}.{name} has the engine {found.engine} and is only declared: this statement requires a "
                "MergeTree table"
            )
        if not isinstance(found, CreateTable):
            wanted = "a MergeTree table"
            if isinstance(found, Forwarder):
                wanted = f"a table, such as {found.target_database}.{found.target_table}"
            raise NotImplementedInModel(
                f"{database}.{name} is a {engine_name(found)}: this statement requires {wanted}"
            )
        return self.tables[found.database, found.table]

    def replicated_table(self, database: str, name: str) -> ReplicatedTable:
        """Raises UnknownTable, and BadArguments for a table of another engine."""
        found = self.views.definition(self.owned(database, name))
        table = self.tables.get((found.database, found.table))
        if not isinstance(table, ReplicatedTable):
            raise BadArguments(f"Table {found.database}.{found.table} ({found.uuid}) is not replicated")
        return table

    def check_no_dependents(self, names: list[Name]) -> None:
        """Raise HAVE_DEPENDENT_OBJECTS if a dictionary or a default outside the names reads one of them."""
        for name in (other for other in self.views.names() if other not in names):
            if isinstance(table := self.memory.get(name), Dictionary):
                read, kind = list(table.definition.joined), "dictionary"
            else:
                read, kind = looked_up(self.views.schema(name)) if self._has_defaults(name) else [], "table"
            if needed := [source for source in read if source in names]:
                raise error_class(630, "HAVE_DEPENDENT_OBJECTS")(
                    f"Cannot drop or rename {'.'.join(needed[0])}, because some tables depend on it: "
                    f"{'.'.join(name)}. Drop that {kind} first"
                )

    def _has_defaults(self, name: Name) -> bool:
        return name in self.tables or name in self.memory or isinstance(self.views.get(name), CreateDistributed)

    async def reload_dictionaries(self, command: ReloadDictionaries, reads: Reads) -> None:
        """Also reloads the dictionaries that they read. Raises the first error, after trying each."""
        name = (command.database, command.table)
        if command.table and not isinstance(self.memory.get(name), Dictionary):
            raise BadArguments(f"Dictionary {'.'.join(name)} not found")
        dictionaries = self.dictionaries()
        used = [each for each, table in dictionaries.items() if table.loaded_at is not None or table.error]
        errors = []
        for each in self._sources_first([name] if command.table else used, set()):
            if table := dictionaries.get(each):
                try:
                    await table.reload(reads.neighbours((each,)))
                except ClickHouseError as problem:
                    errors.append(problem)
        if errors:
            raise errors[0]

    async def load_folded_dictionaries(self, view: CreateView | CreatePlainView, reads: Reads) -> None:
        """Load the dictionaries that a new view looks up by constants, as constant folding does in ClickHouse."""
        for name, table in self.dictionaries().items():
            is_due = name in view.joined and table.loaded_at is None and "refusal" not in table.definition.arguments
            if is_due and await table.workers.run("check view", partial(table.is_folded_in, view.select)):
                with suppress(ClickHouseError):  # the first read reports it
                    await table.reload(reads.neighbours((name,)))

    def dictionaries(self) -> dict[Name, Dictionary]:
        return {name: each for name, each in sorted(self.memory.items()) if isinstance(each, Dictionary)}

    def _sources_first(self, names: Iterable[Name], seen: set[Name]) -> list[Name]:
        """Return the names, each after those that it reads as a dictionary or view, directly or not."""
        found = []
        for name in names:
            if name not in seen:
                seen.add(name)
                definition = self.views.find(name)
                sources = definition.joined if isinstance(definition, CreateSpecialTable | CreatePlainView) else ()
                found += [*self._sources_first(sources, seen), name]
        return found

    def shown(self, name: Name) -> Definition:
        """Return a definition in canonical spelling; that of a view has the current one of its inner table."""
        definition = self.views.definition(name)
        table = self.tables.get(self.owned(*name))
        if table is None:
            return definition
        current = canonical(table.definition, table.state.structure)
        return replace(definition, inner=current) if isinstance(definition, CreateView) else current

    def describe(self, command: DescribeTable) -> list[dict[str, Any]]:
        name = (command.database, command.table)
        if command.database == SYSTEM_DATABASE:
            columns = tuple(ColumnDefinition(c.name, c.type) for c in system_table(command.table).columns.columns)
        elif error := self.views.unknown_structure(name):
            raise error
        else:
            self.views.schema(name)  # raises for an Alias without a target
            columns = self.views.columns(name)
        return [described_column(column, full=command.full) for column in columns]

    def describe_storage(self, command: DescribeStorage) -> dict[str, str]:
        row = {"engine": "System", "select": "", "order_by": "", "partition_by": "", "sample_by": ""}
        if command.database == SYSTEM_DATABASE:
            system_table(command.table)
            return row
        found = self.views.definition((command.database, command.table))
        if isinstance(found, CreateDistributed):
            row["distributed_engine"] = found.engine_full
        if not (isinstance(found, CreateDistributed) and found.target_database == SYSTEM_DATABASE):
            found = self.shown(self.views.read((command.database, command.table))[-1])
        if isinstance(found, CreateTable):
            row.update(order_by=found.order_by, partition_by=found.partition_by, sample_by=found.sample_by)
            if found.merging_mode:
                row["copy_engine"] = Merging.of(found).copy_engine
                row["columns"] = self.views.schema((found.database, found.table)).stored.to_text()
        row |= self.views.mirrored((command.database, command.table))
        row["version"] = self.views.version((command.database, command.table))
        columns = [] if "is_parameterized" in row else self.describe(DescribeTable(command.database, command.table))
        select = found.select if isinstance(found, CreatePlainView) else ""
        return row | {"engine": engine_name(found), "select": select, "described": json.dumps(columns)}

    def create_query(self, command: ShowCreateTable, configured: Configured | None = None) -> str:
        """Return the CREATE statement on one line, also of a detached table (DatabaseOnDisk.cpp)."""
        configured = configured or Configured()
        name = (command.database, command.table)
        if not command.table:
            self.views.check_database(command.database)
            database = self.databases[command.database]
            engine, comment = f"ENGINE = {reported_engine(database, configured)}", comment_clause(database.comment)
            return words("CREATE DATABASE", backquote_if_needed(command.database), engine, comment)
        if command.database == SYSTEM_DATABASE:
            columns = ", ".join(f"`{each.name}` {each.type}" for each in system_table(command.table).columns.columns)
            return f"CREATE TABLE system.{command.table} ({columns}) ENGINE = {system_engine(command.table)}"
        try:
            definition = as_reported(self.detached.get(name) or self.shown(name), configured)
        except UnknownTable as problem:
            raise CannotGetCreateTableQuery(problem.message) from problem
        if isinstance(definition, TableDefinition):
            return create_table_query(definition)
        if name in self.detached:
            return create_dependent_query(
                definition, () if isinstance(definition, CreateAlias) else definition.columns
            )
        return create_dependent_query(definition, self.views.columns(name))

    def list_tables(self) -> list[dict[str, Any]]:
        definitions = [*map(self.views.definition, sorted((*self.tables, *self.memory))), *self.views]
        definitions += self.views.unloaded()
        own = [{"database": each.database, "name": each.table, "engine": engine_name(each)} for each in definitions]
        system = [{"database": "system", "name": name, "engine": "System"} for name in sorted(SYSTEM_TABLES)]
        return own + system
