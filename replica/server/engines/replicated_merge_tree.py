"""One replicated table on this server: from its definition to a running replica.

ClickHouse: StorageReplicatedMergeTree. Its in-memory state is in `replica.replication.state.replicated`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial

from coordinator.api import CoordinationError, CoordinatorUnreachable, Delete
from coordinator.primitives.brief import brief_if
from replica.api.causes import caused_by
from replica.api.commands import (
    Action,
    CreateTable,
    Definition,
    Engine,
    MovePartToShard,
    OptimizeTable,
    PartitionCommand,
    SyncMode,
)
from replica.api.errors import BadDataPartName, ClickHouseError, KeeperException, TimeoutExceeded, as_clickhouse_error
from replica.cluster.part_moves.orchestrator import Orchestrator
from replica.cluster.part_moves.statements import kill_part_move, move_part_to_shard
from replica.protocol.macros import expanded
from replica.protocol.part_name import PartName
from replica.protocol.znodes import Host, ReplicaZnodes, TableZnodes, checked_replica_name, checked_table_path
from replica.replication.background.attach import check_up_parts
from replica.replication.background.restart import LONGEST_RETRY_SECONDS, keep_active
from replica.replication.log.sync import sync_replica
from replica.replication.membership.registration import add_later_znodes, create_or_join
from replica.replication.membership.restoration import check_registered
from replica.replication.membership.unregistration import drop_other_replica
from replica.replication.operations.alter_metadata import check_not_half_altered
from replica.replication.partition_commands.carry_out import carry_out
from replica.replication.partition_commands.logged import Logged, wait_until_done
from replica.replication.quorum.settled_parts import settled_parts
from replica.replication.state.optimize import Optimize, asked_by
from replica.replication.state.replicated import TableState
from replica.replication.state.scan import Readable, everything
from replica.replication.state.stored_table import ServerShare
from replica.server.engines.with_parts import TableWithParts
from replica.storage.parts.part_files import checked_header, is_small, unchanged_data
from replica.storage.runtime.environment import PartFiles

log = logging.getLogger(__name__)

_RETRY_SECONDS = 1.0


class ReplicatedTable(TableWithParts[TableState]):
    """A table: `register` it once, `load` it at every start, then `run` it."""

    def __init__(self, server: ServerShare, definition: CreateTable, macros: dict[str, str]) -> None:
        """Raises the ClickHouseError of whatever is wrong in the definition."""
        super().__init__(TableState(server, definition, replica_znodes(definition, macros)))
        self._is_loaded = False

    @property
    def creator_info(self) -> str:
        return f"{self.definition.uuid}|{self.state.server.server_uuid}"

    @property
    def is_deferred(self) -> bool:
        """True until a request needs a table that does not start by itself. See `Startup`."""
        return self.state.environment.startup.defers(self.state.znodes.table.root)

    async def register(self) -> None:
        """Make or join the table in the coordination service. Raises as `create_or_join`; may be repeated."""
        session = self.state.server.sessions.current
        if session is None:
            raise CoordinatorUnreachable(
                self.state.server.sessions.last_error or "this server has no session with the coordinator"
            )
        state = self.state
        schema = await create_or_join(session, state.znodes, state.structure, self.creator_info)
        state.structure = replace(state.structure, schema=schema)
        state.definition = replace(state.definition, metadata_version=schema.version, column_ids=schema.ids)

    async def load(self) -> None:
        """Find the parts on the disk: they can be read from then on. A deferred table has none."""
        if not self.is_deferred:
            await self.state.store.load(self.state.now())
            self._is_loaded = True

    def begin(self, tasks: asyncio.TaskGroup, host: Host, identifier: str, *, forced: bool = False) -> None:
        """Run in the task group until `shut_down`, or until that is cancelled; `forced` as for `check_up_parts`."""
        with caused_by(()):  # it outlives the statement that starts it
            self._life = tasks.create_task(self.run(host, identifier, forced=forced))

    async def wait_started(self) -> None:
        """Wait until the replica is active, its first attempt to become so has failed, or the session is lost.

        ClickHouse: StorageReplicatedMergeTree.cpp, `startupImpl`.
        """
        attempted = self.state.activation_attempted
        while not attempted.is_set() and self.state.server.sessions.current is not None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_RETRY_SECONDS):
                    await attempted.wait()

    async def shut_down(self, refusal: ClickHouseError) -> None:
        """Stop background work and waits, and answer later requests with `refusal`.

        A running insert is either stored, or fails with the refusal and is not stored. The replica becomes inactive;
        if the coordinator does not respond, only when its session expires.
        """
        await self._stop_background_work()
        state = self.state
        session = None if state.is_readonly else state.writable_session()
        await state.requests.end(refusal)
        state.become_readonly(refusal.message)
        if session is not None:
            with contextlib.suppress(CoordinationError):
                await session.multi_checked([Delete(state.znodes.is_active)])

    async def run(self, host: Host, identifier: str, *, forced: bool = False) -> None:
        """Be a replica under every session, until cancelled."""
        await self.state.environment.startup.wait_until_needed(self.state.znodes.table.root)
        if not self._is_loaded:
            await self.load()
        await self._attach(forced)
        await keep_active(self.state, host, identifier, lambda session: Orchestrator(self.state, session).run())

    async def _attach(self, forced: bool) -> None:
        state = self.state
        while True:
            session = await state.server.sessions.live()
            try:
                await check_registered(state, session)
                await add_later_znodes(session, state.znodes, self.definition.uuid)
                await check_not_half_altered(state, session)
                await check_up_parts(state, session, forced=forced)
                return
            except (ClickHouseError, CoordinationError, OSError) as problem:
                if str(problem) != state.readonly_reason:
                    log.warning("%s cannot start and stays read-only: %s", state.full_name, problem)
                state.become_readonly(str(problem), start_error=type(problem))
                await asyncio.sleep(_RETRY_SECONDS)
            except Exception as problem:
                message = f"{state.full_name} cannot start and stays read-only"
                asyncio.get_running_loop().call_exception_handler({"message": message, "exception": problem})
                state.become_readonly(as_clickhouse_error(problem).message)
                await asyncio.sleep(LONGEST_RETRY_SECONDS)

    async def optimize(self, command: OptimizeTable) -> list[dict[str, str]]:
        """Assign the merges that OPTIMIZE asks for and wait for their results according to `alter_sync`.

        Raises TableIsReadOnly, KeeperException when the coordination service fails meanwhile, TimeoutExceeded, and
        what is wrong with the command.
        """
        asked = await asked_by(command, self.state)
        return await self.state.requests.wait_for(self._optimize(asked, command))

    async def _optimize(self, asked: Optimize, command: OptimizeTable) -> list[dict[str, str]]:
        with self._as_keeper_exception("OPTIMIZE"):
            assigned = await self.state.optimizer().optimize(asked)
            await self.state.puller().pull()
            entries = [Logged(*each.log_entry) for each in assigned if each.log_entry]
            await wait_until_done(self.state, entries, command.alter_sync, command.inactive_timeout)
        return [each.to_row() for each in assigned]

    async def sync(self, mode: SyncMode, timeout: float = 0, source_replicas: tuple[str, ...] = ()) -> None:
        """SYSTEM SYNC REPLICA. Raises as `sync_replica`, and KeeperException."""
        with self._as_keeper_exception("SYNC REPLICA"):
            await self.state.requests.wait_for(sync_replica(self.state, mode, timeout, source_replicas))

    async def alter_partition(self, command: PartitionCommand) -> None:
        """Execute a command on whole partitions or parts. Raises as `carry_out`, but KeeperException."""
        with self._as_keeper_exception("ALTER"):
            if isinstance(command, MovePartToShard):
                await self.state.requests.wait_for(move_part_to_shard(self.state, command))
            else:
                await self.state.requests.wait_for(carry_out(self.state, command))

    async def kill_part_move(self, task_uuid: str) -> str:
        """Return the `kill_status`. Raises BadArguments, TableIsReadOnly and KeeperException."""
        with self._as_keeper_exception("KILL PART_MOVE_TO_SHARD"):
            return await self.state.requests.wait_for(kill_part_move(self.state, task_uuid))

    async def drop_replica(self, name: str) -> None:
        """SYSTEM DROP REPLICA. Raises TableWasNotDropped, TableIsReadOnly and KeeperException."""
        with self._as_keeper_exception("DROP REPLICA"):
            await self.state.requests.wait_for(drop_other_replica(self.state, name))

    async def wait_restored(self) -> None:
        """Until the parts that SYSTEM RESTORE REPLICA put aside are back. Raises TimeoutExceeded; it goes on then."""
        seconds = self.state.server.settings.receive_timeout
        try:
            async with asyncio.timeout(seconds):
                await self.state.requests.wait_for(self.state.restored.wait())
        except TimeoutError:
            raise TimeoutExceeded(
                f"{self.state.full_name} is registered again, but not all of its parts are attached after "
                f"{seconds:g} s; this continues in the background. {self.state.readonly_reason}".rstrip()
            ) from None

    @contextlib.contextmanager
    def _as_keeper_exception(self, what: str) -> Iterator[None]:
        try:
            yield
        except CoordinationError as problem:
            raise KeeperException(f"{what} of {self.state.full_name} did not finish: {problem}") from problem

    async def readable(self, *, sequential: bool) -> Readable:
        """Return the filter for the parts that a SELECT may read: with `sequential`, those that have their quorum.

        Raises ReplicaIsNotInQuorum and KeeperException.
        """
        if not sequential:
            return everything
        with self._as_keeper_exception("SELECT with select_sequential_consistency"):
            return await settled_parts(self.state)

    async def send_part(self, part_name: str) -> PartFiles:
        """A part in any state but temporary, for another replica.

        Raises NoSuchDataPart, and CorruptedData or ChecksumDoesntMatch when it is broken here.
        """
        name = PartName.try_parse(part_name)
        if name is None:
            raise BadDataPartName(f"Unexpected part name: {part_name[:100]!r}")
        state = self.state
        state.blockers.check(Action.REPLICATED_SENDS)
        with state.reading(name):
            files = await state.store.files(name)
            codec, part = state.environment.codec, state.store.get(name)
            job: Callable[[], object] = partial(checked_header, files, codec)
            if part is not None:
                job = partial(unchanged_data, files, codec, part.header, part.checksums)
            await state.environment.workers.run("check part to send", brief_if(is_small(files), job))
        return files


def known_znodes(definition: Definition, macros: dict[str, str]) -> ReplicaZnodes | None:
    """Return the znodes of a replicated table; None for any other definition, and if its path is invalid."""
    if isinstance(definition, CreateTable) and definition.engine is Engine.REPLICATED_MERGE_TREE:
        with contextlib.suppress(ClickHouseError):
            return replica_znodes(definition, macros)
    return None


def replica_znodes(definition: CreateTable, macros: dict[str, str], *, is_stored: bool = True) -> ReplicaZnodes:
    """Return the znodes for the path and replica name with this server's macros. Raises ClickHouseError."""
    values = {
        **macros,
        "database": definition.database,
        "table": definition.table,
        "uuid": definition.uuid,
    }
    path = expanded(definition.zookeeper_path, values, is_stored=is_stored)
    # A path may name the default coordinator, and end with a slash (ZooKeeper.cpp, `extractZooKeeperPath`).
    table = TableZnodes(checked_table_path(path.removeprefix("default:").removesuffix("/")))
    return table.replica(checked_replica_name(expanded(definition.replica_name, values, is_stored=is_stored)))
