"""Clean up after DROP TABLE: remove the local data, then the znodes, then the mark in the catalog.

Startup finishes every drop that still has its mark.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from coordinator.api import CoordinationError, NoNode
from replica.api.commands import CreateSpecialTable, CreateTable, Engine
from replica.api.errors import ClickHouseError, ReplicaAlreadyExists, TableIsDropped
from replica.protocol.znodes import ReplicaZnodes, TableZnodes
from replica.replication.keeper.key_value import KeyValueZnodes
from replica.replication.keeper.session import ServerSession
from replica.replication.membership.unregistration import remove_left_overs, unregister_replica
from replica.replication.state.stored_table import ServerShare
from replica.server.engines.replicated_merge_tree import known_znodes, replica_znodes
from replica.server.service.catalog import Catalog, WithData
from replica.storage.parts.file_names import table_folder

log = logging.getLogger(__name__)

_LONGEST_RETRY_SECONDS = 10.0
PATIENCE_SECONDS = 30.0


def start_unless_stopping(tasks: asyncio.TaskGroup, work: Coroutine[Any, Any, None]) -> asyncio.Task[None] | None:
    """A statement that the server's shutdown interrupts can no longer add tasks to its group."""
    try:
        return tasks.create_task(work)
    except RuntimeError:
        work.close()
        return None


class Drops:
    """The unfinished drops of one server; they run in its task group until they succeed."""

    def __init__(
        self, server: ServerShare, catalog: Catalog, macros: dict[str, str], tasks: asyncio.TaskGroup
    ) -> None:
        self._server = server
        self._catalog = catalog
        self._macros = macros
        self._tasks = tasks
        self._unfinished: dict[tuple[str, str], asyncio.Task[None]] = {}
        self._delayed: dict[str, WithData] = {}  # by replica path
        self._abandoned: dict[str, asyncio.Task[None]] = {}  # by replica path
        self._removing = asyncio.Lock()
        self._problem = "the coordinator is not responding"

    @property
    def delayed(self) -> list[WithData]:
        """The dropped tables whose znodes remain until their delay ends."""
        return list(self._delayed.values())

    def begin(self, definition: WithData, *, replaced: bool = False, sync: bool = True) -> None:
        """Finish a marked drop in the background. If `replaced`, the folder is a new table's."""
        name = (definition.database, definition.table)
        if finishing := start_unless_stopping(self._tasks, self._finish(definition, replaced, sync)):
            self._unfinished[name] = finishing
            finishing.add_done_callback(lambda _: self._unfinished.pop(name))

    async def wait(self, database: str, table: str) -> None:
        """Return when no dropped table of that name is left.

        Raises TableIsDropped when that takes too long; the removal continues.
        """
        finishing = self._unfinished.get((database, table))
        if finishing is None:
            return
        await asyncio.wait([finishing], timeout=PATIENCE_SECONDS)
        if not finishing.done():
            raise TableIsDropped(
                f"Table {database}.{table} is dropped, but its cleanup is incomplete: {self._problem}. It will be "
                "retried in the background"
            )

    def begin_delayed(self, definition: WithData) -> None:
        """Remove the znodes after the delay. ClickHouse: DatabaseCatalog.cpp, `enqueueDroppedTableCleanup`."""
        self._delayed[self._own_znode(definition)] = definition
        self._tasks.create_task(self._finish_delayed(definition))

    def abandon(self, table: CreateTable, is_stored: Callable[[ServerSession, str], Awaitable[bool]]) -> None:
        """In the background, remove the replica that a failed CREATE has registered, unless it was committed."""
        if (znodes := known_znodes(table, self._macros)) is None or znodes.root in self._abandoned:
            return

        async def remove_if_rolled_back(_: WithData) -> None:
            session = await self._server.sessions.live()
            if not await is_stored(session, table.uuid):
                [creator] = await session.get_many([znodes.creator_info])
                if creator and creator[0] == f"{table.uuid}|{self._server.server_uuid}".encode():
                    await self._retry(self._unregister, table)

        if removal := start_unless_stopping(self._tasks, self._retry(remove_if_rolled_back, table)):
            self._abandoned[znodes.root] = removal
            removal.add_done_callback(lambda _: self._abandoned.pop(znodes.root))

    async def withdraw(self, table: CreateTable) -> None:
        """Try once to remove the replica of a new table that the catalog could not store."""
        if self._own_znode(table):
            with contextlib.suppress(ClickHouseError, CoordinationError, TimeoutError):
                async with asyncio.timeout(PATIENCE_SECONDS):
                    await self._unregister(table)

    async def claim_path(self, new: CreateTable) -> None:
        """Raise ReplicaAlreadyExists while a dropped table holds the new one's znodes, and BadArguments."""
        if new.engine is not Engine.REPLICATED_MERGE_TREE:
            return
        path = replica_znodes(new, self._macros, is_stored=False).root
        if removal := self._abandoned.get(path):
            await asyncio.wait([removal], timeout=PATIENCE_SECONDS)
            if not removal.done():
                raise ReplicaAlreadyExists(
                    f"Replica {path} of a failed CREATE is still being removed: {self._problem}. Try again"
                )
        if (old := self._delayed.get(path)) is None:
            return
        if self._removing.locked() or not await self._is_absent(path):
            raise ReplicaAlreadyExists(
                f"Replica {path} already exists: {old.database}.{old.table} was dropped without SYNC. Its znodes are "
                f"removed {self._server.settings.database_atomic_delay_before_drop_table_sec} s later. Wait, or run "
                "SYSTEM DROP REPLICA … FROM ZKPATH. To reuse a path at once, drop its table with SYNC"
            )
        async with self._removing:  # SYSTEM DROP REPLICA came first; the delayed drop must not hit the new table
            await self._catalog.forget_delayed(old)
            self._delayed.pop(path, None)

    async def _is_absent(self, path: str) -> bool:
        """Return False if the coordinator cannot be asked."""
        session = self._server.sessions.current
        with contextlib.suppress(CoordinationError):
            return session is not None and await session.exists(path) is None
        return False

    async def _finish_delayed(self, definition: WithData) -> None:
        path = self._own_znode(definition)
        await asyncio.sleep(self._server.settings.database_atomic_delay_before_drop_table_sec)
        async with self._removing:
            if self._delayed.get(path) is definition:
                await self._retry(self._unregister, definition)
                await self._retry(self._catalog.forget_delayed, definition)
                del self._delayed[path]

    async def _finish(self, definition: WithData, replaced: bool, sync: bool) -> None:
        if not replaced:
            await self._retry(lambda each: self.remove_data(each.database, each.table), definition)
        if sync or not self._own_znode(definition):
            await self._retry(self._remove, definition)
        else:
            await self._retry(self._catalog.mark_delayed, definition)
            self.begin_delayed(definition)

    async def _retry(self, step: Callable[[WithData], Awaitable[None]], definition: WithData) -> None:
        seconds = 0.5
        while True:
            try:
                return await step(definition)
            except (ClickHouseError, CoordinationError, OSError) as problem:
                self._problem = str(problem)
                log.warning("%s.%s cannot be removed yet: %s", definition.database, definition.table, problem)
                await asyncio.sleep(seconds)
                seconds = min(2 * seconds, _LONGEST_RETRY_SECONDS)

    async def remove_data(self, database: str, table: str) -> None:
        disk, folder = self._server.environment.disk, table_folder(database, table)
        with contextlib.suppress(FileNotFoundError):
            await disk.remove(folder)
        with contextlib.suppress(FileNotFoundError):  # no table of the database may have had files
            await disk.fsync_folder(folder.rpartition("/")[0])  # or a loss of power brings old parts into a new table

    async def _remove(self, definition: WithData) -> None:
        if self._own_znode(definition):
            await self._unregister(definition)
        await self._catalog.forget_dropped(definition)

    def _own_znode(self, definition: WithData) -> str:
        """Return the znode that registers the table, or an empty string if it has none."""
        if isinstance(definition, CreateSpecialTable):
            return (
                KeyValueZnodes(definition, self._server.server_uuid).own if definition.engine == "KeeperMap" else ""
            )
        znodes = known_znodes(definition, self._macros)
        return znodes.root if znodes else ""

    async def _unregister(self, definition: WithData) -> None:
        session = await self._server.sessions.live()
        if isinstance(definition, CreateSpecialTable):
            await KeyValueZnodes(definition, self._server.server_uuid).unregister(session)
            return
        znodes = replica_znodes(definition, self._macros)
        if await self._is_ours(session, znodes):
            await unregister_replica(session, znodes)
            await self._remove_left_overs(session, znodes.table)

    async def _remove_left_overs(self, session: ServerSession, table: TableZnodes) -> None:
        """Of the last replica's drop, if an earlier life of this server was interrupted at the table's znodes."""
        await remove_left_overs(session, table)
        if await session.exists(table.dropped) is not None:
            raise TableIsDropped(f"another session holds {table.dropped_lock}; it expires if its server is dead")

    async def _is_ours(self, session: ServerSession, znodes: ReplicaZnodes) -> bool:
        """Whether the replica's znodes were made by this server: meanwhile another one may have taken the name."""
        try:
            value, _ = await session.get(znodes.creator_info)
        except NoNode:
            return True
        return value.decode("utf-8", "replace").rpartition("|")[2] == self._server.server_uuid
