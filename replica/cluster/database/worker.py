"""One replica of a database follows its log (ClickHouse: DatabaseReplicatedWorker.cpp).

A replica never skips a committed entry that fails. It retries, and in the end recovers from the stored metadata.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

from coordinator.api import Check, CoordinationError, Create, MultiFailed, NoNode, Set, Watch
from replica.api.commands import CreateReplicatedDatabase
from replica.api.errors import ClickHouseError, TimeoutExceeded, as_clickhouse_error, error_class
from replica.cluster.database import log
from replica.cluster.database.definition import DatabaseSettings
from replica.cluster.database.execution import Execution, LocalDatabase
from replica.cluster.database.membership import DatabaseMember, read_members, register, replica_exists
from replica.cluster.database.metadata import digest_of, metadata_text
from replica.cluster.database.missed import recover_tables
from replica.cluster.database.znodes import DROPPED_MARK, FORCED_RECOVERY, DatabaseZnodes
from replica.cluster.ddl_queue.entry import DatabaseTask, DdlEntry, ExecutionStatus, host_znode
from replica.cluster.ddl_queue.once_per_shard import RETRIED_CODES
from replica.cluster.ddl_queue.worker import Host
from replica.protocol.quoting import backquote_if_needed
from replica.replication.keeper.session import ServerSession
from replica.storage.runtime.cancellation import to_the_end

NoZooKeeper = error_class(225, "NO_ZOOKEEPER")
ReplicationFailed = error_class(571, "DATABASE_REPLICATION_FAILED")

_FIRST_RETRY_SECONDS = 0.1
_LONGEST_RETRY_SECONDS = 5.0

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class Turn:
    """An entry that a client of this server executes. The worker stops at it until `is_over`."""

    has_come: bool = False
    is_over: asyncio.Event = field(default_factory=asyncio.Event)
    is_in_doubt: bool = False


class DatabaseWorker:
    """`position` is the last entry that was executed or skipped; `log_ptr` moves only with executed ones.

    `session` is set while the replica is active, and `error` is the reason of its last failure.
    """

    def __init__(
        self, host: Host, definition: CreateReplicatedDatabase, znodes: DatabaseZnodes, local: LocalDatabase
    ) -> None:
        self.host = host
        self.name = definition.database
        self.znodes = znodes
        self.local = local
        self.settings = DatabaseSettings.from_text(definition.settings)
        self.host_id = f"{host_znode(host.id)}:{definition.uuid}"
        self.position = 0
        self.session: ServerSession | None = None
        self.error: ClickHouseError | None = None
        self.members: list[DatabaseMember] = []
        self.turns: dict[int, Turn] = {}
        self._failures = 0  # of the next entry
        self._backoff = _FIRST_RETRY_SECONDS
        self._changed = asyncio.Event()

    @property
    def is_active(self) -> bool:
        return self.session is not None and self.session.alive

    async def register(self, session: ServerSession) -> None:
        """Join the database, or create it with the local tables. Only a restored replica has any."""
        metadata = {name: metadata_text(table) for name, table in self.local.tables().items()}
        await register(session, self.znodes, self.host_id, self.name, self.settings.logs_to_keep, metadata)
        self.error, self._failures, self._backoff = None, 0, _FIRST_RETRY_SECONDS

    async def run(self, *, registers: bool = False) -> None:
        """Run until cancelled. With `registers`, a replica without znodes or tables adds itself."""
        try:
            while True:
                session = await self.host.share.sessions.live()
                try:
                    await self._initialize(session, registers)
                    while await self._follow_log(session):
                        pass
                except Exception as problem:
                    self._report(problem, session)
                    if session.alive:
                        await asyncio.sleep(self._backoff)
                        self._backoff = min(2 * self._backoff, _LONGEST_RETRY_SECONDS)
        finally:
            self.session = None
            self._notify()

    def _report(self, problem: Exception, session: ServerSession) -> None:
        if not isinstance(problem, ClickHouseError | CoordinationError | OSError):
            message = f"the worker of database {self.name} failed"
            asyncio.get_running_loop().call_exception_handler({"message": message, "exception": problem})
        error = ReplicationFailed(str(problem))
        if not isinstance(problem, CoordinationError):
            error = as_clickhouse_error(problem)
        if self.error is None or self.error.message != error.message:
            _log.warning("database %s stops after entry %d and will retry: %s", self.name, self.position, error)
        self.error = error if session.alive else None
        self._notify()

    async def wait_until(self, condition: Callable[[], object], seconds: float | None) -> bool:
        """Wait for a condition on this worker's state. Return False after `seconds`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not condition():
                    await self._changed.wait()
        return bool(condition())

    async def sync(self, seconds: float | None, *, strict: bool = False) -> None:
        """SYSTEM SYNC DATABASE REPLICA. Raises TimeoutExceeded."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                allowed_lag = self.settings.max_replication_lag_to_enqueue if strict else 0
                await self.wait_past(await self._max_log_ptr() - allowed_lag)
                while strict and self.position < (end := await self._max_log_ptr() - allowed_lag):
                    await self.wait_past(end)
                return
        reason = f" Its last error: {self.error.message}." if self.error else ""
        raise TimeoutExceeded(
            f"SYNC DATABASE REPLICA {self.name}: database is readonly or command timed out.{reason} See the "
            "'receive_timeout' setting and `chsim check`"
        )

    async def wait_past(self, number: int) -> None:
        await self.wait_until(lambda: self.is_active and self.position >= number, None)

    async def _max_log_ptr(self) -> int:
        while True:
            session = await self.host.share.sessions.live()
            with suppress(CoordinationError):
                await session.sync(self.znodes.root)
                return (await log.read_numbers(session, self.znodes.max_log_ptr))[0]
            await asyncio.sleep(_FIRST_RETRY_SECONDS)

    async def current_members(self) -> list[DatabaseMember]:
        """Read the replicas again. Without a session, return those that were read last."""
        if session := self.host.share.sessions.current:
            with suppress(CoordinationError):
                await session.sync(self.znodes.replicas)
                self.members = await read_members(session, self.znodes)
        return self.members

    def _notify(self) -> None:
        self._changed.set()
        self._changed.clear()

    async def _initialize(self, session: ServerSession, registers: bool) -> None:
        """Recover if necessary, and become active (`initializeReplication`)."""
        znodes, settings = self.znodes, self.settings
        is_registered = await self._check_registration(session, registers)
        if 0 < settings.max_retries_before_automatic_recovery <= self._failures:
            await session.multi_checked([Set(znodes.digest, b"%d" % FORCED_RECOVERY)])
        paths = (znodes.log_ptr, znodes.digest, znodes.max_log_ptr, znodes.logs_to_keep)
        pointer, digest, end, kept = await log.read_numbers(session, *paths)
        position = max(self.position, pointer) if self.session is session else pointer
        has_diverged = settings.check_consistency and digest != digest_of(self.local.tables())
        if pointer == 0 or position + kept < end or has_diverged:
            self.session = None
            await log.remove_if_present(session, znodes.active)
            position = await self._recover(session, pointer)
        if self.session is not session:
            self.members = await read_members(session, znodes)
            await log.remove_if_present(session, znodes.active)
            active = Create(znodes.active, self.host.share.server_uuid.encode(), ephemeral=True)
            await session.multi_checked([is_registered, active])
            self.error = None
        self.session, self.position = session, position
        self._notify()

    async def _check_registration(self, session: ServerSession, registers: bool) -> Check:
        root, own = await session.get_many([self.znodes.root, self.znodes.replica])
        # Recovery may set tables aside, so the operator chooses when a server that has some is restored.
        if own is None and registers and not self.local.tables():
            await self.register(session)
            own = await session.get(self.znodes.replica)
        if own and own[0] == self.host_id.encode():
            return Check(self.znodes.replica, own[1].version)
        self.session = None
        if own and own[0] != DROPPED_MARK:
            raise replica_exists(self.znodes, own[0])
        raise NoZooKeeper(
            f"its replica {self.znodes.replica} was dropped or lost. Run SYSTEM RESTORE DATABASE REPLICA "
            f"{backquote_if_needed(self.name)}"
            + ("" if root else ", first on the server with the newest definitions")
        )

    async def _recover(self, session: ServerSession, pointer: int) -> int:
        """Return the new log pointer (`recoverLostReplica`)."""
        znodes = self.znodes
        if pointer:
            _log.warning("database %s is lost at entry %d and recovers from the stored metadata", self.name, pointer)
            # An interrupted recovery must start again, even if it has happened to restore the old digest.
            await session.multi_checked([Set(znodes.digest, b"%d" % FORCED_RECOVERY)])
        else:
            await to_the_end(log.append(session, znodes, log.MEMBERSHIP_CHANGE))
            [pointer] = await log.read_numbers(session, znodes.max_log_ptr_at_creation)
        end = await recover_tables(session, znodes, self.local, pointer)
        for number in await log.entry_numbers(session, znodes):
            if pointer <= number <= end:  # its client may be waiting for this replica
                task = znodes.task(number)
                finished = Create(task.finished_on(znodes.name), ExecutionStatus().to_bytes())
                with suppress(MultiFailed):
                    await session.multi_checked([Check(task.committed, -1), finished])
        digest = digest_of(self.local.tables())
        await session.multi_checked([Set(znodes.digest, b"%d" % digest), Set(znodes.log_ptr, b"%d" % end)])
        self._failures = 0
        return end

    async def _follow_log(self, session: ServerSession) -> bool:
        """Execute the new entries and wait for more. Return False if the replica may need recovery."""
        numbers = await log.entry_numbers(session, self.znodes, changed := Watch())
        end, kept = await log.read_numbers(session, self.znodes.max_log_ptr, self.znodes.logs_to_keep)
        if self.position + kept < end:
            return False
        if self.position < end and end not in numbers and end not in await log.entry_numbers(session, self.znodes):
            self._failures += 1
            raise NoNode(self.znodes.task(end).root)
        for number in (number for number in numbers if number > self.position):
            if turn := self.turns.get(number):
                turn.has_come = True
                self._notify()
                await turn.is_over.wait()
                if turn.is_in_doubt:
                    return False
            else:
                await self._process(session, self.znodes.task(number))
            self.position, self._failures = number, 0
            self._notify()
        self.error, self._backoff = None, _FIRST_RETRY_SECONDS
        await log.trim(session, self.znodes, numbers, end - kept)
        await changed.wait()
        return True

    async def _process(self, session: ServerSession, task: DatabaseTask) -> None:
        """Wait for the initiator's decision, and execute the entry if it is committed (`initAndCheckTask`)."""
        if not await log.wait_until_absent(session, task.attempt, self.settings.wait_entry_commited_timeout_sec):
            await log.remove_if_present(session, task.attempt)
        committed, finished, znode = await session.get_many(
            [task.committed, task.finished_on(self.znodes.name), task.root]
        )
        if znode is None:
            raise NoNode(task.root)
        if committed is None or finished:
            return
        execution = None
        try:
            if not (entry := DdlEntry.from_bytes(znode[0])).query:
                self.members = await read_members(session, self.znodes)
                return
            statement = await self.local.compile(task.root, entry)
            execution = Execution(session, self.znodes, self.local, task, entry, statement)
            await execution.run()
        except (ClickHouseError, OSError) as problem:
            # Recovery would skip the statement for the whole shard, so a passing error does not count.
            is_passing = (
                execution and execution.is_once_per_shard and as_clickhouse_error(problem).code in RETRIED_CODES
            )
            if session.alive and not is_passing and not (execution and execution.is_in_doubt):
                self._failures += 1
            raise
