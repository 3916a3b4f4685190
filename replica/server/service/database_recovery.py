"""Make the tables of a Replicated database equal to its stored metadata, without deleting rows.

Every step is atomic, and an interrupted recovery is repeated.
ClickHouse: DatabaseReplicated.cpp, `recoverLostReplica`.
"""

from __future__ import annotations

import logging
from collections.abc import Container, Mapping
from dataclasses import dataclass, replace

from replica.api.commands import (
    AttachTable,
    CreateDatabase,
    CreateTable,
    CreateView,
    Definition,
    Dependent,
)
from replica.cluster.database.metadata import is_replicated, metadata_text, with_column_comments
from replica.cluster.database.worker import ReplicationFailed
from replica.definition.metadata.clauses import engine_name
from replica.definition.metadata.inner_table import with_inner_name
from replica.definition.metadata.table_structure import TableStructure
from replica.replication.alter.replicated import wait_for_current_structure
from replica.server.engines.views import Name
from replica.server.service.components import Components
from replica.storage.runtime.randomness import new_uuid

BROKEN_SUFFIX = "_broken_tables"
BROKEN_REPLICATED_SUFFIX = "_broken_replicated_tables"
_WITH_ROWS = ("Distributed", "Join", "Set", "KeeperMap")
_LONGEST_NAME = 60  # in bytes; escaped and with its suffix, it must fit a file name

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Recovery:
    """`stored` has the parsed `texts` of the metadata, as of the entry `log_ptr`."""

    server: Components
    database: str
    stored: Mapping[str, Definition]
    texts: Mapping[str, str]
    log_ptr: int

    async def run(self, max_broken_tables_ratio: float, outdated: Container[str]) -> None:
        """Raises ClickHouseError, CoordinationError and OSError."""
        server, registry = self.server, self.server.registry
        await server.async_inserts.flush()  # they are queued by name
        names = {definition.uuid: name for name, definition in self.stored.items()}
        for (database, name), detached in sorted(registry.detached.items()):
            if database == self.database and (name in self.stored or name in outdated or detached.uuid in names):
                await server.names.execute(AttachTable(database, name))
        local = registry.definitions_in(self.database)
        kept = [table for table in local.values() if self._is_kept(table, names.get(table.uuid))]
        broken = [table for table in local.values() if table not in kept]
        if len(local) * max_broken_tables_ratio < len(broken):
            raise ReplicationFailed(
                f"Too many tables to recreate: {len(broken)} of {len(local)} (max_broken_tables_ratio). Copy their "
                "rows, then drop the database on this server and create it again"
            )
        for table in broken:
            await (self._set_aside(table) if self._has_rows(table) else server.ddl.discard(table))
        # A table that was set aside while it was detached elsewhere still owns its replica.
        earlier = registry.definitions_in(self.database + BROKEN_REPLICATED_SUFFIX).values()
        moves = {
            _name(table): replace(table, database=self.database, table=names[table.uuid])
            for table in (*kept, *earlier)
            if table.uuid in names and _name(table) != (self.database, names[table.uuid])
        }
        if moves:
            await server.names.move(moves)
        await self._restore()

    def _is_kept(self, table: Definition, stored_name: str | None) -> bool:
        """A replicated table is identified by its UUID. So is a view, which may own one."""
        if stored_name is None:
            return False
        return _is_in_coordinator(table) or isinstance(table, CreateView) or self._is_current(table)

    def _is_current(self, table: Definition) -> bool:
        name = table.table
        return name in self.stored and metadata_text(table) in (self.texts[name], metadata_text(self.stored[name]))

    def _has_rows(self, table: Definition) -> bool:
        if engine_name(table) == "Memory" and (memory := self.server.registry.memory.get(_name(table))):
            return len(memory.rows()) > 0
        return isinstance(table, CreateTable) or engine_name(table) in _WITH_ROWS

    async def _set_aside(self, table: Definition) -> None:
        chance = self.server.environment.chance
        database = self.database + (BROKEN_REPLICATED_SUFFIX if _is_in_coordinator(table) else BROKEN_SUFFIX)
        await self.server.ddl.create_database(CreateDatabase(database, if_not_exists=True))
        stem = table.table.encode()[:_LONGEST_NAME].decode(errors="ignore")
        taken = {*self.server.views.names(), *self.server.registry.detached}
        number = chance.choose("name of a broken table", range(1000))
        while (database, name := f"{stem}_{self.log_ptr}_{number}") in taken:
            number += 1
        uuid = table.uuid if _is_in_coordinator(table) else new_uuid(chance)  # its successor may have the old one
        await self.server.names.move({_name(table): replace(table, database=database, table=name, uuid=uuid)})
        log.warning("%s.%s differs from the stored metadata and is now %s.%s", *_name(table), database, name)

    async def _restore(self) -> None:
        # Views come first, so that no insert bypasses one.
        for stored in sorted(self.stored.values(), key=lambda table: not isinstance(table, Dependent)):
            local = self.server.views.find(_name(stored))
            if local is None or (isinstance(local, CreateView) and not self._is_current(local)):
                await self.server.ddl.restore(with_inner_name(stored) if isinstance(stored, CreateView) else stored)
        for stored in self.stored.values():
            if isinstance(stored, CreateTable) and is_replicated(stored):
                await self._restore_unlogged(stored)

    async def _restore_unlogged(self, stored: CreateTable) -> None:
        """Take the settings and comments, which the table's own log does not carry. ClickHouse keeps the old ones."""
        replica = self.server.registry.replicated_table(*_name(stored))
        latest = await self.server.lifecycle.after_logged_alters(replica.definition)
        if latest != replica.definition and with_column_comments(latest, stored) != latest:
            await replica.wait_started()  # a pending ALTER would bring the old comments back
            await replica.state.requests.wait_for(wait_for_current_structure(replica.state))
        async with self.server.lifecycle.ddl_lock:
            table = self.server.registry.table(*_name(stored)).state
            new = replace(table.definition, settings=stored.settings, comment=stored.comment)
            new = with_column_comments(new, stored)
            if new != table.definition:
                workers = self.server.environment.workers
                await table.redefine(
                    new, await workers.run("compile table", lambda: TableStructure.from_definition(new))
                )


def _is_in_coordinator(table: Definition) -> bool:
    return is_replicated(table) or engine_name(table) == "KeeperMap"


def _name(table: Definition) -> Name:
    return table.database, table.table
