"""Resolve a name on one server to its definition, its columns and the table that holds its rows.

Materialized views, Alias and Distributed tables forward to a target (StorageMaterializedView.cpp, StorageAlias.cpp).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from replica.api.commands import (
    TABLE_FUNCTIONS,
    UNKNOWN_COLUMNS,
    ColumnDefinition,
    CreateAlias,
    CreateDeclaredDatabase,
    CreateDistributed,
    CreatePlainView,
    CreateSpecialTable,
    CreateTable,
    CreateView,
    Definition,
    Dependent,
    InsertOptions,
)
from replica.api.errors import (
    NotImplementedInModel,
    OnlyDeclared,
    SupportIsDisabled,
    TableIsReadOnly,
    TooDeepRecursion,
    UnknownDatabase,
    UnknownTable,
    UnsupportedMethod,
)
from replica.cluster.distributed.settings import SendSettings
from replica.cluster.distributed.table import DistributedTable
from replica.definition.metadata.clauses import engine_name
from replica.definition.metadata.create_statement import canonical, create_table_query
from replica.definition.metadata.merging import Merging
from replica.definition.metadata.mirrored import mirrored_clauses
from replica.protocol.quoting import did_you_mean
from replica.replication.state.failed import FailedTable
from replica.replication.state.memory import MemoryTable
from replica.replication.state.view_links import ViewLinks, source_of
from replica.schema import TableSchema
from replica.schema.virtual_columns import PART, with_part
from replica.server.engines.merge_tree import PlainTable
from replica.server.engines.replicated_merge_tree import ReplicatedTable
from replica.storage.runtime.environment import QueryEngine, Snapshot

Table = ReplicatedTable | PlainTable
Forwarder = CreateView | CreateAlias | CreateDistributed
Name = tuple[str, str]
"""Database and name."""


def is_parameterized(definition: Definition | None) -> bool:
    return isinstance(definition, CreatePlainView) and not definition.columns


def version_of(definition: Definition, schema: TableSchema | None) -> str:
    """Return a text that changes when a name gets another table, or its table other columns."""
    return f"{definition.uuid}:{schema.version if schema else 0}"


class Views:
    """Tables are created and dropped independently of views, so a target may be missing.

    `failed` are the names that could not be loaded. One that is also among the tables can be read.
    Without `refreshes`, refreshable views are only declared. `check_read` gets each name whose rows are read, and
    `check_write` each that receives rows; they can refuse that by raising ClickHouseError.
    """

    def __init__(
        self,
        databases: Mapping[str, object],
        tables: Mapping[Name, Table],
        memory: Mapping[Name, MemoryTable],
        engine: QueryEngine | None,
    ) -> None:
        self._databases = databases
        self._tables = tables
        self._memory = memory
        self._engine = engine
        self._definitions: dict[Name, Dependent] = {}
        self._schemas: dict[Name, TableSchema] = {}
        self.failed: dict[Name, FailedTable] = {}
        self.distributed: dict[Name, DistributedTable] = {}
        self.links = ViewLinks()
        self.refreshes = True
        self.check_read: Callable[[Name], None] = lambda _: None
        self.check_write: Callable[[Name], None] = lambda _: None

    def __iter__(self) -> Iterator[Dependent]:
        """In order of name."""
        return iter([definition for _, definition in sorted(self._definitions.items())])

    @property
    def engine(self) -> QueryEngine:
        if self._engine is None:
            raise SupportIsDisabled("This server has no query engine, which materialized views require")
        return self._engine

    def get(self, name: Name) -> Dependent | None:
        return self._definitions.get(name)

    def add(self, definition: Dependent, schema: TableSchema | None) -> None:
        """Add a definition with its own columns, which an Alias lacks."""
        self._definitions[definition.database, definition.table] = definition
        if schema is not None:
            self._schemas[definition.database, definition.table] = schema

    def remove(self, name: Name) -> None:
        self._definitions.pop(name, None)
        self._schemas.pop(name, None)

    def names(self) -> list[Name]:
        """Return the names of all tables and views, sorted."""
        return sorted({*self._tables, *self._memory, *self._definitions, *self.failed})

    def find(self, name: Name) -> Definition | None:
        table = self._tables.get(name) or self._memory.get(name) or self.failed.get(name)
        return self.get(name) if table is None else table.definition

    def unloaded(self) -> list[Definition]:
        """Return the definitions that can be neither read nor written, in order of name."""
        return [self.failed[name].definition for name in sorted(self.failed) if name not in self._tables]

    def materialized(self) -> list[CreateView]:
        """Return the materialized views, including those that could not be loaded."""
        return [view for view in (*self, *self.unloaded()) if isinstance(view, CreateView)]

    def fed_by(self, source: Name) -> list[CreateView]:
        """Return the materialized views that an insert into a name triggers."""
        if isinstance(self.get(source), CreateView):
            return []
        return [view for view in self.materialized() if source_of(view) == source and source in self.links.of(view)]

    def definition(self, name: Name) -> Definition:
        """Return a definition for use. Raises as `stored`, and TableIsReadOnly if it is not loaded."""
        if name in self.failed and name not in self._tables:
            raise self.failed[name].error()
        return self.stored(name)

    def stored(self, name: Name) -> Definition:
        """Return a definition, loaded or not. Raises UnknownDatabase, UnknownTable and OnlyDeclared."""
        if (found := self.find(name)) is not None:
            return found
        self.check_not_external(name)
        self.check_database(name[0])
        known = [table if database == name[0] else f"{database}.{table}" for database, table in self.names()]
        raise UnknownTable(f"Table {'.'.join(name)} does not exist.{did_you_mean(name[1], known)}")

    def check_database(self, database: str) -> None:
        if database not in self._databases:
            advice = did_you_mean(database, self._databases) or " Create it with CREATE DATABASE"
            raise UnknownDatabase(f"Database {database} does not exist.{advice}")

    def check_not_external(self, name: Name) -> None:
        """Raise OnlyDeclared for a table that only another system has."""
        if error := self._external(name):
            raise error

    def _external(self, name: Name) -> OnlyDeclared | None:
        if name[0] == TABLE_FUNCTIONS:
            return OnlyDeclared(
                f"A view reads the table function {name[1]}, so it is only declared: nothing connects anywhere. "
                "Use a MergeTree table"
            )
        if isinstance(self._databases.get(name[0]), CreateDeclaredDatabase):
            return OnlyDeclared(
                f"Table {'.'.join(name)} cannot be used: the database {name[0]} is only declared, and never connects "
                "to its source. Use a table in an Atomic database"
            )
        return None

    def unknown_structure(self, name: Name) -> OnlyDeclared | None:
        """Return the error for a name whose columns, or those of a table behind it, only another system knows."""
        names = [name]
        for each in names:
            found = self.find(each)
            if isinstance(found, CreatePlainView):
                names += [other for other in found.joined if other not in names]
            elif (
                isinstance(found, Forwarder) and (target := (found.target_database, found.target_table)) not in names
            ):
                names.append(target)
        for each in reversed(names):  # the table before the views that read it
            if error := self._external(each):
                return error
            if (found := self.find(each)) and not isinstance(found, CreateAlias) and found.columns == UNKNOWN_COLUMNS:
                return OnlyDeclared(
                    f"Table {'.'.join(each)} is only declared, and its columns would come from another system. "
                    "Use a MergeTree table"
                )
        return None

    def chain(self, name: Name, ends_at: Callable[[Name], bool] = lambda name: False) -> list[Name]:
        """Return the name and those that it forwards to, in order. Raises as `definition`, and TooDeepRecursion."""
        names, definition = [name], self.definition(name)
        while isinstance(definition, Forwarder):
            target = (definition.target_database, definition.target_table)
            if target in names and not ends_at(names[-1]):
                raise TooDeepRecursion(f"Table {'.'.join(target)} forwards to itself: drop it")
            if target[0] == "system" and isinstance(definition, CreateDistributed):
                raise TableIsReadOnly(f"Table {'.'.join(name)} forwards to a system table: use it only in a SELECT")
            if ends_at(names[-1]):
                break
            self.check_not_external(target)
            if self.find(target) is None and isinstance(self.get(name), CreateView):
                of = f"view {'.'.join(name)}"
                if isinstance(definition, CreateAlias):
                    of = f"alias {'.'.join(names[-1])}, used by {of},"
                raise UnknownTable(
                    f"Target table {'.'.join(target)} of {of} does not exist: create it, or drop the view"
                )
            names.append(target)
            definition = self.definition(target)
        return names

    def written(self, name: Name, options: InsertOptions | None = None) -> list[Name]:
        """Return the `chain` of an insert. It ends at a Distributed table that writes to other servers.

        An insert with `options` ends at any Distributed table, which starts new inserts.
        """

        def is_sharded(each: Name) -> bool:
            if (table := self.distributed.get(each)) is None:
                return False
            return options is not None or not table.is_local(SendSettings.of(InsertOptions()))

        return self.chain(name, is_sharded)

    def read(self, name: Name) -> list[Name]:
        """Return the `chain` as far as this server has it. Only others may have a Distributed table's target."""

        def lacks_target(each: Name) -> bool:
            found = self.get(each)
            is_missing = isinstance(found, CreateDistributed) and not self.find(
                (found.target_database, found.target_table)
            )
            return is_missing and each in self.distributed

        return self.chain(name, lacks_target)

    def empty_snapshot(self, name: Name) -> Snapshot:
        """Return a table as a view or mutation reads it, without rows."""
        if self.written(name)[-1] in self.distributed:
            schema = self.schema(name)
            return Snapshot(schema.stored.arrow_schema.empty_table(), schema, "", {"is_gathered": "1"})
        schema, held = self.schema(name), self.definition(self.chain(name)[-1])
        engine = Merging.of(held).copy_engine if isinstance(held, CreateTable) else ""
        as_rows = isinstance(self.definition(name), Forwarder | CreatePlainView) or engine_name(held) in (
            "Merge",
            "Set",
        )
        clauses = {} if as_rows or PART.name in schema else self.mirrored(name)
        columns = with_part(schema.stored) if engine or "mirror_engine" in clauses else schema.stored
        return Snapshot(columns.arrow_schema.empty_table(), schema, engine, clauses)

    def mirrored(self, name: Name) -> dict[str, str]:
        """Return what the SQL engine's mirror needs of a definition besides its columns.

        That is `own_engine`, and either a target or `mirrored_clauses`.
        """
        found = self.definition(name)
        row = {"own_engine": engine_name(found)}
        if is_parameterized(found):
            return row | {"is_parameterized": "1"}
        if isinstance(found, Forwarder):
            return row | {"target_database": found.target_database, "target_table": found.target_table}
        if row["own_engine"] in ("Merge", "Join", "Set", "Dictionary") and isinstance(found, CreateSpecialTable):
            return row | {"statement": create_table_query(found)}
        if isinstance(found, CreateTable):
            return row | mirrored_clauses(canonical(found, self._tables[name].state.structure))
        return row

    def storage(self, name: Name) -> Table | MemoryTable:
        """Return the table that holds the rows. Raises as `chain`, and NotImplementedInModel for a plain view."""
        last = self.chain(name)[-1]
        if isinstance(self.get(last), CreatePlainView):
            raise NotImplementedInModel(f"{'.'.join(last)} is a View and stores no rows: use a table that it reads")
        return self._tables.get(last) or self._memory[last]

    def schema(self, name: Name) -> TableSchema:
        """Return the columns that a name shows. Raises as `chain`."""
        if isinstance(self.definition(name), CreateAlias):
            return self.schema(self.written(name)[1])
        if name in self._tables:
            return self._tables[name].state.structure.schema
        if is_parameterized(self.get(name)):
            raise UnsupportedMethod(
                f"The columns of view {'.'.join(name)} depend on its parameters: read it as {name[1]}(name = value)"
            )
        return self._memory[name].schema if name in self._memory else self._schemas[name]

    def version(self, name: Name) -> str:
        has_rows = name in self._tables or name in self._memory
        return version_of(self.definition(name), self.schema(name) if has_rows else None)

    def storage_schema(self, name: Name, options: InsertOptions | None = None) -> TableSchema:
        """Return the columns of the table that receives an insert under this name."""
        return self.schema(self.written(name, options)[-1])

    def columns(self, name: Name) -> tuple[ColumnDefinition, ...]:
        """Return the columns of its CREATE statement; none for an Alias without a target."""
        if table := self._tables.get(name):
            return canonical(table.definition, table.state.structure).columns
        definition = self.definition(name)
        if not isinstance(definition, CreateAlias):
            return definition.columns
        try:
            return self.columns(self.written(name)[1])
        except (UnknownTable, UnknownDatabase, TooDeepRecursion, TableIsReadOnly, OnlyDeclared):
            return ()
