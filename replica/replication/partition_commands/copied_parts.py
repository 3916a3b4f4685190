"""Parts of one table that become parts of another one of the same server, in one multi with a REPLACE_RANGE entry.

ClickHouse: StorageReplicatedMergeTree.cpp, `replacePartitionFrom`, `movePartitionToTable`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from coordinator.api import (
    BadVersion,
    CoordinationError,
    Create,
    Delete,
    MultiFailed,
    Operation,
    RequestTooLarge,
    SessionLost,
    Set,
)
from replica.api.errors import ClickHouseError, TooManyParts
from replica.api.fault_points import Point
from replica.protocol.log_entry import EntryType, LogEntry, ReplacedPart, ReplaceRange
from replica.protocol.part_name import PartName
from replica.replication.keeper.block_number import LAST_BLOCK_NUMBER, BlockNumberLock, last_lock_path, release_all
from replica.replication.keeper.metadata_transaction import commit_with_table
from replica.replication.keeper.session import ServerSession
from replica.replication.operations.commit_part import activate_all, publish_all, withdraw_all
from replica.replication.partition_commands.logged import Logged
from replica.replication.state.adoption import adopted_copy
from replica.replication.state.replicated import TableState
from replica.replication.state.stored_table import StoredTable
from replica.storage.parts.part_files import content_hash
from replica.storage.parts.part_store import StoredPart, TemporaryPart
from replica.storage.runtime.cancellation import to_the_end
from replica.storage.telemetry.part_log import PartEventType


def check_copy_fits(
    state: TableState, session: ServerSession, source: StoredTable, parts: Sequence[StoredPart]
) -> None:
    """Raise TooManyParts if the copies may not fit in one multi. Call it before the statement changes anything."""
    if not parts:
        return
    table, partition_id = state.znodes.table, parts[0].name.partition_id
    longest = PartName.drop_range(partition_id, LAST_BLOCK_NUMBER)
    unlock = Delete(last_lock_path(table, partition_id))
    operations: list[Operation] = [unlock]
    replaced = []
    for part in parts:
        name = PartName(partition_id, LAST_BLOCK_NUMBER, LAST_BLOCK_NUMBER, part.name.level)
        replaced.append(ReplacedPart(part.name, name, part.header.total))
        operations += [
            Create(table.attached_from_another_table(partition_id, part.header.total), str(name).encode()),
            Create(state.znodes.part(str(name)), part.header.to_bytes()),
            unlock,
        ]
    try:
        session.check_size([*operations, *_logging(state, _entry(state, source, longest, replaced), 0)])
    except RequestTooLarge as problem:
        raise TooManyParts(
            f"Cannot copy the {len(parts):,} parts of partition {partition_id} atomically: {problem}. "
            f"Nothing was changed. Merge them first with OPTIMIZE TABLE {source.full_name} FINAL"
        ) from None


def _entry(
    state: TableState, source: StoredTable, drop_range: PartName, replaced: Sequence[ReplacedPart]
) -> LogEntry:
    return LogEntry(
        type=EntryType.REPLACE_RANGE,
        create_time=int(state.now()),
        source_replica=state.znodes.name,
        replace_range=ReplaceRange(drop_range, source.database, source.name, tuple(replaced)),
    )


def _logging(state: TableState, entry: LogEntry, alter_partition_version: int) -> list[Operation]:
    table = state.znodes.table
    return [
        Set(table.alter_partition_version, b"", alter_partition_version),
        Set(table.log, b""),
        Create(f"{table.log}/log-", entry.to_text().encode(), sequential=True),
    ]


@dataclass(slots=True)
class CopiedParts:
    """Copies on their way into `state`: each with its lock, its name, and the id that is to keep a second one out.

    The source's parts in the range `moved` stop being active at the moment when the copies become so.
    """

    state: TableState
    session: ServerSession
    source: StoredTable
    moved: PartName | None = None
    parts: list[tuple[TemporaryPart, PartName]] = field(default_factory=list)
    _replaced: list[ReplacedPart] = field(default_factory=list)
    _locks: list[BlockNumberLock] = field(default_factory=list)
    _id_paths: list[str] = field(default_factory=list)

    async def copy(self, originals: Sequence[StoredPart], *, once: bool) -> None:
        """Take a number for each part and link its files.

        With `once`, a part whose content came in that way before is left out.
        """
        seen = set()
        for part in originals:
            id_path = self._id_path(part) if once else ""
            if id_path in seen:  # only the first of equal parts has an id, so a retry attaches the others again
                id_path = ""
            seen.add(id_path)
            lock = await self._lock(part.name.partition_id, id_path)
            if lock is None:
                continue
            name = PartName(part.name.partition_id, lock.number, lock.number, part.name.level)
            self._locks.append(lock)
            self._id_paths.append(id_path)
            copy = await adopted_copy(self.state, self.source, part)
            self.parts.append((copy, name))
            self._replaced.append(ReplacedPart(part.name, name, copy.image.header.total))

    def _id_path(self, part: StoredPart) -> str:
        table = self.state.znodes.table
        header = replace(part.header, hash_of_all_files=content_hash(part.checksums))
        return table.attached_from_another_table(part.name.partition_id, header.total)

    async def _lock(self, partition_id: str, id_path: str) -> BlockNumberLock | None:
        numbers = self.state.block_numbers
        if id_path:
            return await numbers.allocate_unless_known(self.session, partition_id, id_path)
        return await numbers.allocate_delimiter(self.session, partition_id)

    async def commit(
        self, drop_range: PartName, delimiter: BlockNumberLock | None, alter_partition_version: int
    ) -> Logged | None:
        """Let the parts count, instead of what is in a range of more than one block; the entry that says so.

        None, and nothing has happened, when another statement has changed whole partitions since that version.
        A cancellation waits until it is known.
        """
        return await to_the_end(self._commit(drop_range, delimiter, alter_partition_version))

    async def _commit(
        self, drop_range: PartName, delimiter: BlockNumberLock | None, alter_partition_version: int
    ) -> Logged | None:
        state = self.state
        entry = _entry(state, self.source, drop_range, self._replaced)
        parts, self.parts = self.parts, []
        published = await publish_all(state, parts)
        operations = [
            *self._registrations(published),
            *([Delete(delimiter.path)] if delimiter is not None else []),
            *_logging(state, entry, alter_partition_version),
        ]
        try:
            results = await commit_with_table(self.session, operations)
        except SessionLost:
            for part in published:
                state.unsettled_parts.add(part.name)
            raise
        except (ClickHouseError, CoordinationError) as problem:
            await withdraw_all(state, parts)
            if not isinstance(problem, MultiFailed):
                raise
            if isinstance(problem.error, BadVersion):
                return None
            raise problem.error from problem
        self._locks.clear()
        activate_all(state, published, entry.drop_range)
        self._record_in_part_log(published)
        if self.moved is not None:
            await self.source.reach(Point.BETWEEN_COMMITS)  # as after a lost reply, which leaves the source intact
            self.source.store.drop(self.moved)
        return Logged.made(entry, results[-1])

    def _registrations(self, published: Sequence[StoredPart]) -> list[Operation]:
        operations: list[Operation] = []
        for part, id_path, lock in zip(published, self._id_paths, self._locks, strict=True):
            if id_path:
                operations.append(Create(id_path, str(part.name).encode()))
            operations.append(Create(self.state.znodes.part(str(part.name)), part.header.to_bytes()))
            operations.append(Delete(lock.path))
        return operations

    def _record_in_part_log(self, published: Sequence[StoredPart]) -> None:
        for part in published:
            self.state.log_part(PartEventType.NEW_PART, part)

    async def give_up(self) -> None:
        """Leave nothing of what was not committed. A cancellation waits until that is so."""
        await to_the_end(self._give_up())

    async def _give_up(self) -> None:
        await release_all(self._locks)
        for temporary, _ in self.parts:
            await self.state.store.discard(temporary)
