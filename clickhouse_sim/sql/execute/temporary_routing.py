"""The cluster as one session sees it: requests for `TEMPORARY_DATABASE` go to the session's own tables."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from typing import Any

import pyarrow as pa

from clickhouse_sim.sql.query.sources.sources import SYSTEM, described_schema
from clickhouse_sim.sql.servers import BlockSink, Member, Replica, Servers
from clickhouse_sim.sql.session.temporary.names import TEMPORARY_DATABASE
from clickhouse_sim.sql.session.temporary.tables import TemporaryTables
from replica.api.commands import Command, InsertOptions, ListTables
from replica.api.rows import Scan
from replica.definition.expression.defaults import with_columns
from replica.schema import TableSchema, conform


def is_temporary(command: object) -> bool:
    return getattr(command, "database", "") == TEMPORARY_DATABASE


@dataclass(frozen=True, slots=True)
class SessionServers:
    """See `Servers`."""

    servers: Servers
    temporary: TemporaryTables

    def local(self) -> Member:
        return self.servers.local()

    def members(self) -> Sequence[Member]:
        return self.servers.members()

    @contextmanager
    def connect(self, member: Member) -> Iterator[Replica]:
        with self.servers.connect(member) as server:
            yield _SessionReplica(server, self.temporary, member.name == self.local().name)


@dataclass(frozen=True, slots=True)
class _SessionReplica:
    server: Replica
    temporary: TemporaryTables
    has_session: bool

    def execute(self, command: Command) -> list[dict[str, Any]]:
        if isinstance(command, ListTables):
            return [*self.server.execute(command), *self.temporary.execute(command)]
        return (self.temporary if is_temporary(command) else self.server).execute(command)

    def scan(self, request: Scan) -> pa.Table:
        rows = self._owner(request.database).scan(request)
        if request.database == SYSTEM and self.has_session and (own := self.temporary.system_rows(request.table)):
            return _appended(rows, own, described_schema(self.server, *request.name))
        return rows

    def insert(
        self, database: str, table: str, schema: pa.Schema, options: InsertOptions | None = None
    ) -> AbstractContextManager[BlockSink]:
        return self._owner(database).insert(database, table, schema, options)

    def _owner(self, database: str) -> Replica:
        return self.temporary if database == TEMPORARY_DATABASE else self.server


def _appended(rows: pa.Table, more: list[dict[str, Any]], schema: TableSchema) -> pa.Table:
    """A column that no added row has gets its type's default. One that only some have must be Nullable."""
    names = tuple(rows.column_names)
    given = pa.table({name: [row.get(name) for row in more] for name in set().union(*more)})
    added = with_columns(conform(given, schema), schema, names)
    return pa.concat_tables([conform(each, schema).select(names) for each in (rows, added)])
