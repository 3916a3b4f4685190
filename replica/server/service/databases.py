"""The Replicated databases of a server: their workers, and the statements about them (DatabaseReplicated.cpp)."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from contextvars import copy_context
from dataclasses import replace
from typing import Any

from coordinator.api import CoordinationError, RequestTooLarge
from replica.api.commands import (
    Command,
    CreateDatabase,
    CreateReplicatedDatabase,
    DropDatabase,
    DropDatabaseReplica,
    ReplicateDdl,
    RestoreDatabaseReplica,
    SyncDatabaseReplica,
    from_json,
)
from replica.api.commands.databases import DatabaseLogCommand
from replica.api.errors import BadArguments, KeeperException, ReplicaAlreadyExists, TableWasNotDropped
from replica.cluster.database.definition import database_path, database_znodes
from replica.cluster.database.execution import LocalDatabase
from replica.cluster.database.initiator import initiate
from replica.cluster.database.log import remove_if_present
from replica.cluster.database.membership import replica_exists, unregister
from replica.cluster.database.metadata import query_text
from replica.cluster.database.refusals import check_replicable
from replica.cluster.database.worker import DatabaseWorker
from replica.cluster.database.znodes import DATABASE_MARK, DROPPED_MARK, DatabaseZnodes
from replica.cluster.ddl_queue.worker import Host
from replica.protocol.znodes import checked_replica_name
from replica.replication.keeper.session import ServerSession
from replica.replication.state.failed import is_unreadable
from replica.server.service.ddl import Ddl
from replica.server.service.drop_table import start_unless_stopping
from replica.server.service.registry import DEFAULT_DATABASE, TableRegistry
from replica.storage.runtime.cancellation import to_the_end

_SESSION_SECONDS = 10.0
_RECOVERY_SECONDS = 30.0


class Databases:
    """Methods raise ClickHouseError. The workers are in `TableRegistry.replicated_databases`."""

    def __init__(
        self,
        host: Host,
        macros: Mapping[str, str],
        registry: TableRegistry,
        ddl: Ddl,
        local: Callable[[CreateReplicatedDatabase], LocalDatabase],
        tasks: asyncio.TaskGroup,
    ) -> None:
        self._host = host
        self._macros = macros
        self._registry = registry
        self._workers = registry.replicated_databases
        self._ddl = ddl
        self._local = local
        self._tasks = tasks
        self._context = copy_context()
        self._running: dict[str, asyncio.Task[None]] = {}
        self._lock = asyncio.Lock()

    def start(self) -> None:
        """Start the workers of the databases that have none."""
        for name, database in sorted(self._registry.databases.items()):
            if isinstance(database, CreateReplicatedDatabase) and name not in self._running:
                self._workers[name] = self._new_worker(database)
                self._run(self._workers[name])

    def _run(self, worker: DatabaseWorker) -> None:
        running = worker.run(registers=worker.name == DEFAULT_DATABASE)
        if task := self._context.run(start_unless_stopping, self._tasks, running):
            self._running[worker.name] = task

    async def _stop(self, worker: DatabaseWorker) -> None:
        if running := self._running.pop(worker.name, None):
            running.cancel()
            await asyncio.wait([running])

    def _new_worker(self, database: CreateReplicatedDatabase) -> DatabaseWorker:
        return DatabaseWorker(self._host, database, database_znodes(database, self._macros), self._local(database))

    async def create(self, database: CreateDatabase) -> None:
        """A new replica has the existing tables when this returns, unless its recovery fails or is slow."""
        async with self._lock:
            await self._ddl.create_database(database, self._register)
            self.start()
        if worker := self._workers.get(database.database):
            await worker.wait_until(lambda: worker.is_active or worker.error, _RECOVERY_SECONDS)

    async def _register(self, database: CreateDatabase) -> None:
        if isinstance(database, CreateReplicatedDatabase):
            worker = self._new_worker(database)
            for other in self._workers.values():
                if other.znodes == worker.znodes:
                    raise replica_exists(other.znodes, other.host_id.encode())
            async with self._session("CREATE DATABASE") as session:
                await worker.register(session)

    async def drop(self, command: DropDatabase) -> None:
        """Drop this server's replica. The others keep their tables."""
        name = command.database
        if name not in self._workers:
            return await self._ddl.drop_database(command)
        async with self._lock:
            try:
                if worker := self._workers.get(name):
                    self._ddl.check_droppable(name, with_detached=True)
                    await self._leave(worker)
                await self._ddl.drop_database(command, with_detached=worker is not None)
            finally:
                if name not in self._running:
                    self._workers.pop(name, None)
                    self.start()

    async def _leave(self, worker: DatabaseWorker) -> None:
        async with self._session("DROP DATABASE") as session:
            await session.sync(worker.znodes.root)
            root, own = await session.get_many([worker.znodes.root, worker.znodes.replica])
            if own and own[0] == worker.host_id.encode():  # otherwise a detached table can never be attached
                self._ddl.check_droppable(worker.name)
            await self._stop(worker)
            if (
                root
                and root[0] == DATABASE_MARK
                and (own is None or own[0] in (worker.host_id.encode(), DROPPED_MARK))
            ):
                await remove_if_present(session, worker.znodes.active)
                await unregister(session, worker.znodes)

    async def execute(self, command: DatabaseLogCommand) -> list[dict[str, Any]]:
        match command:
            case ReplicateDdl():
                steps = [from_json(text) for text in command.commands]
                if not steps or not all(isinstance(step, Command) for step in steps):
                    raise BadArguments("ReplicateDdl needs one or more commands")
                if not (command.query or query_text(steps[0])):
                    raise BadArguments("ReplicateDdl needs the text of this statement")
                views = self._registry.views
                check_replicable(command.database, steps, views.find, refreshes=views.refreshes)
                return [await initiate(self._worker(command.database), command, steps)]
            case SyncDatabaseReplica():
                seconds = command.timeout or self._host.share.settings.receive_timeout
                await self._worker(command.database).sync(seconds, strict=command.strict)
            case DropDatabaseReplica():
                await self._drop_replica(command)
            case RestoreDatabaseReplica():
                worker = await to_the_end(self._restore(command.database))
                await worker.wait_until(lambda: worker.is_active or worker.error, _RECOVERY_SECONDS)
        return []

    async def _restore(self, database: str) -> DatabaseWorker:
        """Register as a new replica, whose worker then recovers from the stored metadata.

        ClickHouse: DatabaseReplicated.cpp, `restoreDatabaseInKeeper`.
        """
        async with self._lock, self._session("RESTORE DATABASE REPLICA") as session:
            worker = self._worker(database)
            await session.sync(worker.znodes.root)
            own, digest = await session.get_many([worker.znodes.replica, worker.znodes.digest])
            if own and own[0] == worker.host_id.encode():
                if digest and digest[0] == b"0":  # it has no tables, or has yet to recover
                    return worker
                raise ReplicaAlreadyExists(
                    f"Replica {worker.znodes.replica} already exists, so there is nothing to restore. If it is "
                    "read-only, see system.database_replicas"
                )
            if unreadable := [name for name, table in worker.local.tables().items() if is_unreadable(table)]:
                raise BadArguments(
                    f"The definition of {database}.{unreadable[0]} cannot be read. Repair its file and run SYSTEM "
                    "RESTART REPLICA first"
                )
            for turn in [*worker.turns.values()]:  # a new log would use their numbers again
                await turn.is_over.wait()
            await self._stop(worker)
            try:
                await worker.register(session)
            except RequestTooLarge as problem:
                raise KeeperException(
                    f"The definitions of database {database} must be restored at once, but {problem}. Raise the limit"
                ) from None
            finally:
                self._run(worker)
            return worker

    def _worker(self, database: str) -> DatabaseWorker:
        self._registry.views.check_database(database)
        if database not in self._workers:
            raise BadArguments(f"Database {database} is not Replicated: this statement works only with that engine")
        return self._workers[database]

    async def _drop_replica(self, command: DropDatabaseReplica) -> None:
        """ClickHouse: InterpreterSystemQuery.cpp, `dropDatabaseReplica`."""
        name = checked_replica_name(command.replica)
        if command.zookeeper_path:
            targets = [DatabaseZnodes(database_path(command.zookeeper_path), name)]
        else:
            workers = [self._worker(command.database)] if command.database else self._workers.values()
            targets = [replace(worker.znodes, name=name) for worker in workers]
        for worker in self._workers.values():
            if worker.znodes in targets:
                raise TableWasNotDropped(
                    f"There is a local database {worker.name}, which has the same path in ZooKeeper and the same "
                    "replica name. To drop this replica, use DROP DATABASE"
                )
        async with self._session("DROP DATABASE REPLICA") as session:
            for znodes in targets:
                await session.sync(znodes.root)
                root, replica = await session.get_many([znodes.root, znodes.replica])
                is_database = root is not None and root[0] == DATABASE_MARK
                if is_database and replica:
                    await unregister(session, znodes)
                elif command.database or command.zookeeper_path:
                    raise BadArguments(
                        f"Replica {name} does not exist (database path: {znodes.root}). Name it as 'shard|replica'"
                        if is_database
                        else f"Path {znodes.root} does not look like a path of Replicated database"
                    )

    @asynccontextmanager
    async def _session(self, statement: str) -> AsyncIterator[ServerSession]:
        try:
            async with asyncio.timeout(_SESSION_SECONDS):
                session = await self._host.share.sessions.live()
            yield session
        except (CoordinationError, TimeoutError) as problem:
            reason = str(problem) or "this server has no session with the coordinator"
            raise KeeperException(f"{statement} did not finish: {reason}. Repeat it") from None
