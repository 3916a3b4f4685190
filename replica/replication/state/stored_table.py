"""What every table that keeps parts on this server has, replicated or not.

`replica.replication.state.replicated` and `replica.replication.state.non_replicated` are the two kinds; inserts and
the system tables work on either.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field, replace
from functools import partial

import pyarrow as pa

from replica.api.commands import Action, CreateTable, Engine, InsertOptions
from replica.api.errors import ClickHouseError, SupportIsDisabled
from replica.api.fault_points import Point
from replica.dedup.mode import Deduplication
from replica.definition.metadata.settings import SETTINGS, MergeTreeSettings, ServerSettings, shapes_definition
from replica.definition.metadata.table_structure import TableStructure
from replica.protocol.configured import Configured
from replica.protocol.log_entry import MergeType
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartFilter, ReadablePartSet
from replica.replication.keeper.session import SessionKeeper
from replica.replication.scheduling.pools import Pools
from replica.replication.state.blockers import Blockers
from replica.replication.state.failed import FailedTable
from replica.replication.state.mutations import Failure, Mutation, Mutations
from replica.replication.state.table_requests import TableRequests
from replica.storage.parts.checksums import data_bytes
from replica.storage.parts.file_names import table_folder
from replica.storage.parts.part_store import PartStore, StoredPart
from replica.storage.runtime.cancellation import to_the_end
from replica.storage.runtime.environment import Environment, OtherTables
from replica.storage.runtime.randomness import new_uuid
from replica.storage.telemetry.part_log import PartEventType, PartLog, TableOfEvents, TablePartLog
from replica.storage.telemetry.profile_events import CurrentMetrics, ProfileEvents
from replica.storage.telemetry.query_log import QueryLog
from replica.storage.telemetry.running_operations import RunningOperations


@dataclass(frozen=True, slots=True)
class ServerShare:
    """What all tables of a server share; `tables` are those with parts, by database and name."""

    environment: Environment
    settings: ServerSettings
    sessions: SessionKeeper
    pools: Pools
    server_uuid: str
    save_definition: Callable[[CreateTable], Awaitable[None]]
    queries: QueryLog
    ddl_lock: asyncio.Lock = field(default_factory=asyncio.Lock)  # held while the catalog changes
    part_log: PartLog = field(default_factory=PartLog)
    events: ProfileEvents = field(default_factory=ProfileEvents)
    metrics: CurrentMetrics = field(default_factory=CurrentMetrics)
    tables: dict[tuple[str, str], StoredTable] = field(default_factory=dict)
    snapshots: Callable[[Sequence[tuple[str, str]]], Awaitable[OtherTables]] | None = None  # for subqueries
    preserves_rows: bool = False  # see ServerConfig
    failed: dict[tuple[str, str], FailedTable] = field(default_factory=dict)  # none of them is in `tables`
    configured: Configured = field(default_factory=Configured)
    is_replicated_database: Callable[[str], bool] = lambda name: False

    def table_settings(self, definition: CreateTable) -> MergeTreeSettings:
        """Return a table's own settings over the configuration's. Raises as `MergeTreeSettings.from_text`."""
        defaults = self.configured.table_defaults(is_replicated=definition.engine is Engine.REPLICATED_MERGE_TREE)
        modelled = {name: text for name, text in defaults.items() if name in SETTINGS and not shapes_definition(name)}
        return MergeTreeSettings.from_text({**modelled, **definition.settings})


class StoredTable(ABC):
    """One table on one server: its definition, its parts, and what happens to them."""

    commit_failure: type[ClickHouseError]  # raised when an awaited commit fails

    def __init__(self, server: ServerShare, definition: CreateTable) -> None:
        self.server = server
        self.environment = server.environment
        self.definition = definition
        self.database = definition.database
        self.name = definition.table
        self.uuid = definition.uuid
        structure = TableStructure.from_definition(definition)
        self.structure = structure = replace(structure, settings=server.table_settings(definition))
        self.store = PartStore(
            self.environment.disk,
            self.environment.codec,
            table_folder(self.database, self.name),
            fsync=bool(structure.settings.fsync_after_insert),
        )
        self.parts_changed = asyncio.Event()
        self.cleanup_wanted = asyncio.Event()
        self.part_log = TablePartLog(
            server.part_log,
            self.environment.clock,
            TableOfEvents(self.database, self.name, self.uuid, structure.partition_key),
        )
        self.running = RunningOperations(self.environment.clock, self.part_log)
        self.blockers = Blockers()
        self.mutations = Mutations()
        self.next_ttl_merge: dict[str, float] = {}  # by partition id
        self.partition_samples: dict[str, pa.Table] = {}  # a cache for `scan.partition_samples`, by partition id
        self.requests = TableRequests()
        self.expired_filter = PartFilter()
        self.unmutated_filter = PartFilter()

    @property
    def full_name(self) -> str:
        return f"{self.database}.{self.name}"

    @property
    def merges_in_background(self) -> bool:
        return not (self.server.preserves_rows and self.definition.merging_mode)

    @property
    def applies_ttl(self) -> bool:
        return not (self.server.preserves_rows or self.blockers.is_stopped(Action.TTL_MERGES))

    def now(self) -> float:
        """Wall-clock seconds since 1970."""
        return self.environment.clock.now()

    def new_part_uuid(self) -> str:
        """Return the UUID of a part that is about to be made; empty without `assign_part_uuids`."""
        return new_uuid(self.environment.chance) if self.structure.settings.assign_part_uuids else ""

    def check_part_moves_enabled(self) -> None:
        """Raises SupportIsDisabled."""
        if not self.structure.settings.part_moves_between_shards_enable:
            raise SupportIsDisabled(
                "Moving parts between shards is experimental: set the table setting part_moves_between_shards_enable"
            )

    def activate(self, part: StoredPart) -> None:
        """Activate a part and wake merge selection."""
        self.store.activate(part, self.now())
        self.parts_changed.set()

    async def delete(self, part: StoredPart) -> None:
        """Remove a part that does not count from the disk."""
        await self.store.delete(part)
        self.log_part(PartEventType.REMOVE_PART, part)

    async def delete_dropped(self, drop_range: PartName) -> None:
        """Remove the dropped parts in the range from the disk."""
        for part in await self.store.delete_dropped(drop_range):
            self.log_part(PartEventType.REMOVE_PART, part)

    def log_part(self, event: PartEventType, part: StoredPart) -> None:
        """Add a row with the part's size to system.part_log."""
        self.part_log.add(
            event, str(part.name), part.name.partition_id, rows=part.rows, size_in_bytes=part.bytes_on_disk
        )

    def parts_to_do(self, mutation: Mutation) -> list[PartName]:
        """Return the parts that the mutation has yet to be applied to."""
        return [part.name for part in self.store.active_parts() if mutation.is_pending_for(part.name)]

    def has_parts_to_do(self, mutation: Mutation) -> bool:
        """Whether `parts_to_do` would return any."""
        return self._is_pending_in(self.store.active, mutation)

    @staticmethod
    def _is_pending_in(parts: ReadablePartSet, mutation: Mutation) -> bool:
        """Parts are mutated in order, so the last one answers the question until the mutation is nearly done."""
        last = mutation.last_to_do
        if last is None or last not in parts or not mutation.is_pending_for(last):
            mutation.last_to_do = next(filter(mutation.is_pending_for, reversed(list(parts))), None)
        return mutation.last_to_do is not None

    async def reach(self, point: Point) -> None:
        await self.environment.fault_points.reach(point, self.full_name)

    async def reach_wait(self) -> None:
        """Report that a statement is about to wait for this table's background work."""
        await self.reach(Point.BEFORE_WAIT)

    def failure_of(self, mutation: Mutation) -> Failure | None:
        """Return the mutation's latest failure, unless that part has been mutated or dropped since."""
        failure = mutation.failure
        return failure if failure and failure.part in self.parts_to_do(mutation) else None

    def ttl_time(self, merge_type: MergeType, time: int) -> int | None:
        """Return `time`, or None for a regular merge while TTL merges are stopped. Others then raise Aborted."""
        if merge_type is not MergeType.REGULAR:
            self.blockers.check(Action.TTL_MERGES)
        return time if self.applies_ttl else None

    def reading(self, *names: PartName) -> AbstractContextManager[None]:
        """Wrap a read of these parts. Errors propagate."""
        return nullcontext()

    def is_wide(self, parts: Sequence[StoredPart]) -> bool:
        """Return whether ClickHouse would store their rows in one file for each column (`choosePartFormat`)."""
        size = sum(data_bytes(part.checksums)[1] for part in parts)
        return self.structure.settings.is_wide(size, sum(part.rows for part in parts))

    def logged_part_type(self, parts: Sequence[StoredPart]) -> str:
        """Return the `part_type` of the log entry for a part with their rows. A Wide part has no such line."""
        return "" if self.is_wide(parts) else "Compact"

    def change_settings(self, definition: CreateTable) -> None:
        """Apply a definition that differs only in its settings, and wake the tasks that sleep by the old ones."""
        settings = self.server.table_settings(definition)
        self.definition = definition
        self.structure = replace(self.structure, settings=settings)
        self.store.fsync = bool(settings.fsync_after_insert)
        self.cleanup_wanted.set()
        self.parts_changed.set()

    async def redefine(self, definition: CreateTable, structure: TableStructure) -> None:
        """Store an altered definition and use it, even if cancelled. The caller holds `ddl_lock`. Raises OSError."""

        self.server.table_settings(definition)  # it may conflict with the configuration

        async def change() -> None:
            await self.server.save_definition(definition)
            self.structure = structure
            self.change_settings(definition)

        await to_the_end(change())

    def switch(self, action: Action, *, stop: bool) -> None:
        """Stop or resume an action of this table."""
        if stop:
            self.blockers.stop(action)
        else:
            self.blockers.start(action)
            if action is Action.CLEANUP:
                self.cleanup_wanted.set()
            self.parts_changed.set()

    @abstractmethod
    def check_alterable(self) -> None:
        """Raise an error if the table cannot be altered now."""

    @abstractmethod
    def deduplication(self, options: InsertOptions, *, is_async: bool) -> Deduplication:
        """Whether an insert into this table is deduplicated. Raises DeduplicationIsNotPossible."""

    @abstractmethod
    def attached_part_id(self, partition_id: str, content_hash: bytes) -> str:
        """The id of a part that is attached, by its total checksum; "" where it may come any number of times."""


async def id_of_value(table: StoredTable, value: str) -> str:
    """Return the partition id. Raises as `PartitionKey.id_of`, which may call the SQL engine except for a number."""
    job = partial(table.structure.partition_key.id_of, value)
    return job() if value.isdecimal() else await table.environment.workers.run("evaluate partition", job)
