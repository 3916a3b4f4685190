"""The server state from which system tables are built."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field

from replica.api.commands import ColumnDefinition, CreateDatabase, Definition, Dependent
from replica.api.commands.entities import Entity
from replica.cluster.database.worker import DatabaseWorker
from replica.cluster.ddl_queue.statements import Statements
from replica.cluster.distributed.table import DistributedTable
from replica.replication.async_insert.queue import AsyncInserts
from replica.replication.refresh.task import RefreshTask
from replica.replication.state.memory import MemoryTable
from replica.replication.state.replicated import TableState
from replica.replication.state.stored_table import ServerShare, StoredTable
from replica.replication.state.view_links import ViewLinks
from replica.server.system_tables.columns import Columns, Row
from replica.storage.telemetry.query_log import QueryLog


@dataclass(frozen=True, slots=True)
class Asked:
    """The server and its tables, and for system.zookeeper the paths that the query names.

    The `dependents` are its views and aliases, each with its columns; `async_inserts` what waits to be inserted.
    """

    server_name: str
    macros: Mapping[str, str]
    share: ServerShare
    tables: Sequence[StoredTable]
    async_inserts: AsyncInserts
    paths: Sequence[str] = ()
    dependents: Sequence[tuple[Dependent, Sequence[ColumnDefinition]]] = ()
    memory: Sequence[MemoryTable] = ()
    databases: Sequence[CreateDatabase] = ()
    system_tables: Mapping[str, SystemTable] = field(default_factory=dict)
    queries: QueryLog | None = None
    detached: Sequence[tuple[Definition, bool]] = ()  # each with whether it is permanent
    dropped: Sequence[Definition] = ()
    refreshes: Sequence[RefreshTask] = ()
    columns: Sequence[str] | None = None  # those that the query reads; None is all
    modified: Mapping[tuple[str, str], int] = field(default_factory=dict)  # see DefinitionTimes
    entities: Sequence[Entity] = ()
    distributed: Sequence[DistributedTable] = ()
    ddl_statements: Statements | None = None  # None without a DDL worker
    view_links: ViewLinks = field(default_factory=ViewLinks)
    database_workers: Sequence[DatabaseWorker] = ()

    @property
    def replicated(self) -> list[TableState]:
        """Those of the tables that are."""
        return [table for table in self.tables if isinstance(table, TableState)]

    def now(self) -> float:
        return self.share.environment.clock.now()


@dataclass(frozen=True, slots=True)
class SystemTable:
    """One table of the database `system`."""

    columns: Columns
    rows: Callable[[Asked], Awaitable[list[Row]]]
