"""What the machinery of one replicated table shares: its values, its ports, and whether it may write now.

`replica.server.engines.replicated_merge_tree` owns one; the inserts, the puller, the executor and the background
tasks work on it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Protocol

from coordinator.api import Operation, SessionLost, Set
from replica.api.commands import Action, CreateTable, InsertOptions
from replica.api.commands.clients import StartupPhase
from replica.api.errors import (
    ChecksumDoesntMatch,
    ClickHouseError,
    CorruptedData,
    KeeperException,
    NoSuchDataPart,
    NotALeader,
    TableIsReadOnly,
)
from replica.api.fault_points import Point
from replica.dedup.block_id import attached_part_id
from replica.dedup.hashes import DeduplicationVersion, HashKind
from replica.dedup.mode import Deduplication, deduplication_of
from replica.dedup.recent_ids import RecentIds
from replica.definition.metadata.releases import FIXED_ID_CACHE, is_before
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartFilter
from replica.protocol.znodes import ReplicaZnodes
from replica.replication.keeper.block_number import BlockNumbers
from replica.replication.keeper.part_moves import read_pins
from replica.replication.keeper.replica_list import ReplicaList
from replica.replication.keeper.session import ServerSession
from replica.replication.scheduling.queue import ReplicationQueue
from replica.replication.scheduling.throttler import Throttler
from replica.replication.state.mutations import Mutation
from replica.replication.state.optimize import Optimizer
from replica.replication.state.parts_to_check import YOUNG_PART_SECONDS, PartsToCheck
from replica.replication.state.stored_table import ServerShare, StoredTable
from replica.storage.parts.part_store import StoredPart


class Puller(Protocol):
    """Copies the log on demand while a replica is active."""

    async def pull(self) -> int:
        """The version of the log that was copied. Raises Aborted while pulling is stopped, and CoordinationError."""
        ...


class TableState(StoredTable):
    """The state of one replicated table on one server."""

    commit_failure = KeeperException

    def __init__(self, server: ServerShare, definition: CreateTable, znodes: ReplicaZnodes) -> None:
        super().__init__(server, definition)
        self.znodes = znodes
        self.queue = ReplicationQueue()
        self.block_numbers = BlockNumbers(znodes)
        self.replicas = ReplicaList(znodes.table)
        self.recent_ids = RecentIds()
        self.listed_ids: frozenset[str] = frozenset()  # see `list_ids`
        # As in ClickHouse, a change of these limits applies when the table is next loaded.
        settings, pools = self.structure.settings, server.pools
        self.fetch_throttler = Throttler(settings.max_replicated_fetches_network_bandwidth, pools.fetch_throttler)
        self.send_throttler = Throttler(settings.max_replicated_sends_network_bandwidth, pools.send_throttler)
        self.queue_changed = asyncio.Event()
        self.queue_progress = asyncio.Condition()
        self.loading_mutations = asyncio.Lock()
        self.activation_attempted = asyncio.Event()
        self.restored = asyncio.Event()
        self.unsettled_parts = UnsettledParts()
        self.parts_to_check = PartsToCheck()
        # ClickHouse covers dropped parts with an empty outdated part, which keeps FORGET PARTITION from succeeding.
        # One cleanup removes the dropped parts, and the next that part. This counts the cleanups left, by partition.
        self.cleanups_until_empty: dict[str, int] = {}
        self.last_queue_update_exception = ""
        self.last_queue_update = 0.0
        self.queue_update_started = 0.0
        self.readonly_since: float | None = self.now()
        self.wrong_metadata_version: int | None = None  # in the znode at activation, if the catalog has another
        self.has_znodes = True  # until a check finds that they are missing
        self.on_new_settings: Callable[[], None] | None = None
        self._session: ServerSession | None = None
        self._optimizer: Optimizer | None = None
        self._puller: Puller | None = None
        self._readonly_reason = "it is starting"
        self.start_error: type[Exception] | None = None  # of the startup check that keeps the table read-only
        self.startup_phase: StartupPhase | None = StartupPhase.FIRST_ATTEMPT
        self._uuid_filter = PartFilter()

    def check_part(self, name: PartName) -> None:
        """Schedule a check of a missing or suspect part, unless it is being dropped."""
        if self.queue.is_going_to_be_dropped(name) is None:
            self.parts_to_check.add(name, asyncio.get_running_loop().time())

    def show_uncertain_part(self, part: StoredPart) -> None:
        """Activate an inserted part whose commit has an unknown outcome, and check it after five minutes.

        It must be kept: if the commit was applied, it is the only copy, and its ids make every retry a duplicate.
        If not, queries read it on this replica alone until the check detaches it. The queue does not know it, so it
        is neither merged nor mutated.
        """
        self.activate(part)
        self.parts_to_check.add_uncertain(part.name, asyncio.get_running_loop().time() + YOUNG_PART_SECONDS)

    async def resolve_uncertain_parts(self) -> None:
        """Check the uncertain parts now instead of after five minutes, and return when none is left.

        The checks need a session, so this waits while the table is read-only. It also returns if the table is dropped
        or restarted, because the next start resolves them.
        """
        with suppress(ClickHouseError):
            await self.requests.wait_for(self.parts_to_check.hasten_uncertain(asyncio.get_running_loop().time()))

    async def delete_dropped(self, drop_range: PartName) -> None:
        for name in sorted(filter(drop_range.contains, self.parts_to_check.uncertain)):
            if self.store.active_containing(name) is None:
                self.parts_to_check.settle(name)
        is_covered = drop_range.min_block == 0  # a range in the middle of a partition gets no empty part
        if is_covered and any(part.dropped for part in self.store.parts_inside(drop_range)):
            self.cleanups_until_empty[drop_range.partition_id] = 2
        await super().delete_dropped(drop_range)

    @contextmanager
    def reading(self, *names: PartName) -> Iterator[None]:
        """Wrap a read of these parts. An error that shows a broken or missing part is reported and raised again."""
        try:
            yield
        except (CorruptedData, ChecksumDoesntMatch, NoSuchDataPart):
            for name in names:
                self.check_part(name)
            raise

    def parts_to_do(self, mutation: Mutation) -> list[PartName]:
        """Parts that the queue will produce count too, in place of those that they cover."""
        queued = set(self._queued_to_do(mutation))
        parts = {*queued, *filter(mutation.is_pending_for, self.queue.current_parts)}
        # Only the result of a merge or a mutation can cover another part.
        coverers: dict[str, list[PartName]] = {}
        for part in queued:
            if part.level or part.mutation:
                coverers.setdefault(part.partition_id, []).append(part)
        return sorted(
            part
            for part in parts
            if not any(other != part and other.contains(part) for other in coverers.get(part.partition_id, ()))
        )

    def has_parts_to_do(self, mutation: Mutation) -> bool:
        if mutation.last_to_do not in self.queue.current_parts and any(self._queued_to_do(mutation)):
            return True
        return self._is_pending_in(self.queue.current_parts, mutation) or any(self._queued_to_do(mutation))

    def _queued_to_do(self, mutation: Mutation) -> Iterator[PartName]:
        current = self.queue.current_parts
        return (
            part
            for each in self.queue
            for part in each.entry.virtual_parts
            if mutation.is_pending_for(part) and not part.is_fake_drop_range and current.containing(part) is None
        )

    async def pinned_parts(self, session: ServerSession) -> dict[PartName, str]:
        """Return the active parts that are moving between shards, each with the reason why it must stay as it is.

        To rely on the result, pull the log before and check its version on writing: a new move increments it.
        """
        if not self._uuid_filter.apply(self.store.active, lambda name: self.store[name].uuid, None):
            return {}
        pins = await read_pins(session, self.znodes.table)
        if not pins.uuids:
            return {}
        return {
            part.name: f"Part {part.name} has uuid {part.uuid} which is currently pinned"
            for part in self.store.active_parts()
            if part.uuid in pins.uuids
        }

    async def reach(self, point: Point) -> None:
        await self.environment.fault_points.reach(point, self.full_name, self.znodes.table.root)

    async def reach_wait(self, replica: ReplicaZnodes | None = None) -> None:
        """Report that a statement is about to wait for a replica, by default this one."""
        await self.environment.fault_points.reach(Point.BEFORE_WAIT, self.full_name, (replica or self.znodes).root)

    # --- the queue moves on ------------------------------------------------------------------------------------

    async def wait_for_progress(self, holds: Callable[[], bool]) -> None:
        """Wait until the condition holds, looking again whenever an attempt has ended or the queue was loaded."""
        async with self.queue_progress:
            await self.queue_progress.wait_for(holds)

    async def note_progress(self) -> None:
        """Wake those who wait for the queue, the executor among them."""
        if self.mutations.unfinished():
            self.mutations.notify()
            self.parts_changed.set()
        self.queue_changed.set()
        async with self.queue_progress:
            self.queue_progress.notify_all()

    # --- read-only or not ------------------------------------------------------------------------------------

    @property
    def is_readonly(self) -> bool:
        return self._session is None or not self._session.alive

    @property
    def readonly_reason(self) -> str:
        return self._readonly_reason if self.is_readonly else ""

    @property
    def trusts_listed_ids(self) -> bool:
        """Whether the cache of `list_ids` is used. The current release ignores the setting that switched it off."""
        is_off = self.definition.settings.get("use_async_block_ids_cache", "1").lower() in ("0", "false")
        return not is_off or not is_before(self.server.settings.clickhouse_version, FIXED_ID_CACHE)

    async def list_ids(self, session: ServerSession) -> None:
        """Fill ClickHouse's cache of ids, which asynchronous inserts trust (AsyncBlockIDsCache.cpp).

        It is filled only at activation and after a duplicate, so it can have ids that were removed since.
        """
        if not self.trusts_listed_ids:
            return
        folders = map(self.znodes.table.deduplication_directory, (HashKind.UNIFIED, HashKind.ASYNC))
        self.listed_ids = frozenset(
            [f"{folder}/{name}" for folder in folders for name in await session.children(folder)]
        )

    def become_active(self, session: ServerSession, optimizer: Optimizer, puller: Puller) -> None:
        self._session = session
        self._puller = puller
        self._optimizer = optimizer
        self._readonly_reason = "its session was lost"  # shown from that moment, before the table's tasks notice
        self.readonly_since = None
        self.startup_phase = None
        self.start_error = None
        self.activation_attempted.set()

    def become_readonly(
        self, reason: str, phase: StartupPhase | None = None, *, start_error: type[Exception] | None = None
    ) -> None:
        self.startup_phase = phase
        self.start_error = start_error
        if self.readonly_since is None:
            self.readonly_since = self.now()
        self._session = None
        self._optimizer = None
        self._puller = None
        self._readonly_reason = reason
        self.activation_attempted.set()
        self.mutations.notify()

    def writable_session(self) -> ServerSession:
        """The session under which this replica is active.

        Raises TableIsReadOnly, and once the table goes the error that says so.
        """
        self.requests.check()
        if self._session is None or not self._session.alive:
            raise self._readonly_error()
        return self._session

    def waiting_session(self) -> ServerSession:
        """As `writable_session`, for a statement that has written its entry: a lost session raises SessionLost."""
        self.requests.check()
        if self._session is None or not self._session.alive:
            raise SessionLost(f"{self.full_name} became read-only: {self._readonly_reason}")
        return self._session

    def optimizer(self) -> Optimizer:
        """Who assigns merges while this replica is active. Raises TableIsReadOnly."""
        if self._optimizer is None or self.is_readonly:
            raise self._readonly_error()
        return self._optimizer

    def puller(self) -> Puller:
        """Who copies the log while this replica is active. Raises TableIsReadOnly."""
        if self._puller is None or self.is_readonly:
            raise self._readonly_error()
        return self._puller

    # --- what is asked of it -----------------------------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        """Whether this replica may assign merges, mutations and drops. Any number of replicas may."""
        return not self.is_readonly and bool(self.structure.settings.replicated_can_become_leader)

    def check_leader(self, statement: str) -> None:
        """Raises NotALeader."""
        if not self.structure.settings.replicated_can_become_leader:
            raise NotALeader(
                f"{statement} cannot be done on this replica because it is not a leader: use another replica, "
                "or set replicated_can_become_leader = 1"
            )

    def check_alterable(self) -> None:
        self.writable_session()

    def change_settings(self, definition: CreateTable) -> None:
        super().change_settings(definition)
        if self.on_new_settings is not None:
            self.on_new_settings()
        self.queue_changed.set()

    def switch(self, action: Action, *, stop: bool) -> None:
        super().switch(action, stop=stop)
        if not stop:
            self.queue_changed.set()

    def deduplication(self, options: InsertOptions, *, is_async: bool) -> Deduplication:
        settings = self.structure.settings
        setting, window = "replicated_deduplication_window", settings.replicated_deduplication_window
        if is_async and settings.insert_deduplication_version is DeduplicationVersion.OLD_SEPARATE_HASHES:
            setting += "_for_async_inserts"
            window = settings.replicated_deduplication_window_for_async_inserts
        return deduplication_of(options, is_async=is_async).in_table(window, setting)

    def attached_part_id(self, partition_id: str, content_hash: bytes) -> str:
        window = self.structure.settings.replicated_deduplication_window
        return attached_part_id(partition_id, content_hash) if window else ""

    def _readonly_error(self) -> TableIsReadOnly:
        return TableIsReadOnly(f"Table {self.full_name} is read-only on this replica: {self._readonly_reason}")


class UnsettledParts:
    """Pre-active parts whose registration got no response. See `replica.replication.background.unsettled_parts`."""

    def __init__(self) -> None:
        self._names: list[PartName] = []
        self._arrived = asyncio.Event()

    def __iter__(self) -> Iterator[PartName]:
        return iter(list(self._names))

    def add(self, name: PartName) -> None:
        self._names.append(name)
        self._arrived.set()

    def settle(self, name: PartName) -> None:
        """Its status is known now."""
        self._names.remove(name)

    async def wait(self) -> None:
        """Wait until there is one."""
        while not self._names:
            self._arrived.clear()
            await self._arrived.wait()


def insert_time_operations(state: TableState) -> list[Operation]:
    """Return the operations that update the replica's insert-time znodes, if they are out of date."""
    changed = state.queue.take_insert_time_changes()
    times = (
        (state.znodes.min_unprocessed_insert_time, changed.min_unprocessed),
        (state.znodes.max_processed_insert_time, changed.max_processed),
    )
    return [Set(path, str(time).encode()) for path, time in times if time is not None]
