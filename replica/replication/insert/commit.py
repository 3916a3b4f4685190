"""Commit one part of an insert into a replicated table, handling conflicts and lost sessions.

ClickHouse: ReplicatedMergeTreeSink.cpp, `commitPart`. Without a conflict, this takes two round trips. The first
checks the deduplication ids and allocates a block number. The second is one multi that appends the log entry,
releases the number's lock, and creates the ids and the part's znode. Creating the ids is the real guard, because two
replicas can both pass the first check. If an id exists, the part is rewritten without that token's rows and retried,
until no id conflicts or no row is left.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace

from coordinator.api import (
    CoordinationError,
    Create,
    Delete,
    MultiFailed,
    NodeExists,
    NoNode,
    Operation,
    RequestRefused,
    RequestTooLarge,
    SessionLost,
)
from replica.api.commands import InsertOptions, InsertStatus, PartOutcome
from replica.api.errors import (
    ClickHouseError,
    QueryWasCancelled,
    TableIsReadOnly,
    TimeoutExceeded,
    UnexpectedZooKeeperError,
    UnknownStatusOfInsert,
)
from replica.api.fault_points import CoordinatorOutage, Point
from replica.dedup.hashes import DeduplicationHash
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.part_name import PartName
from replica.replication.insert.piece import Piece
from replica.replication.insert.piece_commit import Known, PieceCommit
from replica.replication.insert.retries import KeeperRetries, QueryLimits
from replica.replication.keeper.block_number import BlockNumberLock, Conflict
from replica.replication.keeper.session import ServerSession
from replica.replication.quorum.insert_quorum import InsertQuorum, QuorumTerms, is_failed
from replica.replication.state.replicated import TableState
from replica.storage.parts.part_store import PartState, StoredPart, TemporaryPart
from replica.storage.telemetry.part_log import error_code

# Index of the first quorum operation in the commit's multi. The ids follow the quorum operations.
_FIRST_OF_QUORUM = 2

_UNCHECKED = "the session was lost during the commit and the result could not be checked"

_Problem = ClickHouseError | CoordinationError


class _TryAgain(CoordinationError):
    """The attempt left nothing behind, and a retry may succeed."""


class PartCommit(PieceCommit):
    """Commit one partition's part, retrying until it is stored, duplicate, failed or unknown."""

    def __init__(
        self,
        state: TableState,
        piece: Piece,
        temporary: TemporaryPart,
        quorum: InsertQuorum | None = None,
        options: InsertOptions | None = None,
    ) -> None:
        super().__init__(state, piece, temporary)
        self._state = state
        self._quorum = quorum
        # ClickHouse refreshes this cache in the background, usually too late for the block's other partitions.
        self._listed_ids = state.listed_ids if state.trusts_listed_ids else frozenset()
        self._terms: QuorumTerms | None = None
        options = options or InsertOptions()
        self._limits = QueryLimits(state.server, options)
        self._retries = KeeperRetries(state.server.settings, options.insert_keeper_max_retries, self._limits.check)
        # A part from detached/ may be the only copy, so it never gets a temporary name, which startup would delete.
        self._folder_again = temporary.folder if piece.detached_folder else ""

    async def run(self) -> PartOutcome:
        """Retry until the part is stored or a duplicate, an error is permanent, or the retries are exhausted.

        No temporary part remains, whatever the outcome.
        """
        while True:
            try:
                self.error_code = 0
                outcome = await self._attempt()
                if outcome is not None:
                    return outcome
            except (TableIsReadOnly, SessionLost, _TryAgain) as problem:
                # Only an operator can restore missing znodes (StorageReplicatedMergeTree.cpp, `write`).
                final = await self._back_off(problem) if self._state.has_znodes else problem
                if final is not None:
                    self.error_code = error_code(final)
                    return await self._not_stored(str(final))
            except RequestTooLarge as problem:
                self.error_code = error_code(problem)
                return await self._not_stored(
                    f"{problem}; lower async_insert_max_query_number to commit fewer ids at once"
                )
            except (ClickHouseError, CoordinationError, OSError) as problem:
                self.error_code = error_code(problem)
                return await self._not_stored(str(problem))

    async def _back_off(self, problem: _Problem) -> _Problem | None:
        """Wait before a retry. Return the error to report instead: `problem` if none is left, or the query's end."""
        try:
            return None if await self._retries.wait() else problem
        except (QueryWasCancelled, TimeoutExceeded) as ended:
            return ended

    async def _attempt(self) -> PartOutcome | None:
        """Make one attempt. Return the outcome, or None to retry at once with a rewritten part."""
        state, piece = self._state, self.piece
        session = state.writable_session()
        if self._quorum is not None:
            self._terms = await self._quorum.terms(session)
        if known := await self._known_by_hint(session):
            return await self._without(known)
        taken = await state.block_numbers.allocate(session, piece.partition_id, self._paths(piece.hashes))
        if isinstance(taken, Conflict):
            return await self._resolve(session, taken.path)
        state.server.metrics.allocated(taken.number)
        await self._state.reach(Point.BLOCK_NUMBER_ALLOCATED)
        try:
            name = PartName.inserted(piece.partition_id, taken.number, piece.level)
            part = await state.store.publish(self._temporary, name, state.now())
        except (ClickHouseError, OSError):
            await taken.release()
            raise
        quorum = self._quorum_operations(part.name)
        try:
            await self._state.reach(Point.BEFORE_COMMIT)
            await session.multi_checked(self._commit_operations(part, taken, quorum))
            await self._state.reach(Point.AFTER_COMMIT)
        except CoordinatorOutage as outage:
            await session.close()
            return self._uncertain(part, outage.error or UnknownStatusOfInsert(_UNCHECKED))
        except MultiFailed as failure:
            self._temporary = await state.store.withdraw(part, piece.image, self._folder_again)
            return await self._refused(session, taken, failure, len(quorum))
        except (RequestTooLarge, RequestRefused):
            self._temporary = await state.store.withdraw(part, piece.image, self._folder_again)
            await taken.release()
            raise
        except SessionLost:
            return await self._find_out(part, taken)
        return await self._stored(part, taken)

    def _quorum_operations(self, name: PartName) -> list[Operation]:
        if self._quorum is None or self._terms is None:
            return []
        return self._quorum.operations(self._terms, name)

    def _commit_operations(
        self, part: StoredPart, lock: BlockNumberLock, quorum: Sequence[Operation]
    ) -> list[Operation]:
        znodes, name = self._state.znodes, str(part.name)
        restored = [Create(f"{znodes.table.restored_parts}/{old}")] if (old := self.piece.restored_from) else []
        attaches = bool(self.piece.detached_folder or restored)
        entry = LogEntry(
            type=EntryType.ATTACH_PART if attaches else EntryType.GET_PART,
            create_time=int(self._state.now()),
            source_replica=znodes.name,
            block_id="" if self.piece.is_async else ",".join(self.piece.block_ids),
            new_part=part.name,
            part_type=self._state.logged_part_type([part]),
            quorum=self._terms.required if self._terms is not None and quorum else 0,
            part_checksum=part.header.total if attaches else "",
        )
        return [
            Create(f"{znodes.table.log}/log-", entry.to_text().encode(), sequential=True),
            Delete(lock.path),
            *quorum,
            *(Create(path, name.encode()) for path in self._paths(self.piece.hashes)),
            *restored,
            Create(znodes.part(name), part.header.to_bytes()),
        ]

    async def _refused(
        self, session: ServerSession, lock: BlockNumberLock, failure: MultiFailed, quorum_operations: int
    ) -> PartOutcome | None:
        """Handle a rejected commit. The part is temporary again; its block number lock has not been released."""
        hashes, first_id = self.piece.hashes, _FIRST_OF_QUORUM + quorum_operations
        if first_id <= failure.index < first_id + len(hashes) and isinstance(failure.error, NodeExists):
            await lock.release()
            return await self._resolve(session, self._paths(hashes)[failure.index - first_id])
        if self._quorum is not None and failure.index == _FIRST_OF_QUORUM and isinstance(failure.error, NodeExists):
            await lock.release()
            raise await self._quorum.refused_by_previous(session) from failure
        if _FIRST_OF_QUORUM < failure.index < first_id:
            await lock.release()
            raise UnexpectedZooKeeperError(
                f"The commit of block number {lock.number} was refused, because this replica has been inactive since "
                "the quorum insert began. This attempt wrote nothing: insert again"
            ) from failure
        if failure.index == 1 and isinstance(failure.error, NoNode):
            raise QueryWasCancelled(
                f"Insert into partition {self.piece.partition_id} was cancelled by a DROP or REPLACE of it"
            ) from failure
        await lock.release()
        raise UnexpectedZooKeeperError(
            f"The commit of block number {lock.number} was refused: {failure}"
        ) from failure

    async def _find_out(self, part: StoredPart, lock: BlockNumberLock) -> PartOutcome:
        """Determine whether a commit that was in flight when the session ended was applied.

        The check runs in a later session, which rules out that the commit is applied afterwards. Meanwhile, other
        replicas may have marked the part's quorum as failed (`replica.replication.quorum.failure`). Session recovery
        then moves the part to `detached/`, so wait until the table is writable. A failed part that is still here by
        then failed because it was dropped, and it is active until the drop's log entry is executed.
        """
        while True:
            session = self._state.server.sessions.current
            try:
                if session is not None:
                    applied = await session.exists(self._state.znodes.part(str(part.name))) is not None
                    failed = self._quorum is not None and await is_failed(
                        session, self._state.znodes.table, part.name
                    )
                    if not (failed and self._state.is_readonly):
                        break
            except SessionLost:
                pass
            if problem := await self._back_off(UnknownStatusOfInsert(_UNCHECKED)):
                return self._uncertain(part, problem)
        if part.state is not PartState.PRE_ACTIVE:
            return await self._stored(part, lock)  # recovery of a lost replica already confirmed the commit
        if self._quorum is not None and self._state.store.pre_active(part.name) is not part:
            self.error_code = UnknownStatusOfInsert.code
            return self._outcome(
                InsertStatus.NOT_STORED, error=f"part {part.name} has failed its quorum; insert again"
            )
        if applied:
            return await self._stored(part, lock)
        self._temporary = await self._state.store.withdraw(part, self.piece.image, self._folder_again)
        raise _TryAgain("the session was lost before the commit was applied")

    # --- existing ids ------------------------------------------------------------------------------------------

    def _paths(self, hashes: Sequence[DeduplicationHash]) -> list[str]:
        table = self._state.znodes.table
        return [f"{table.deduplication_directory(each.kind)}/{each.block_id}" for each in hashes]

    async def _known_by_hint(self, session: ServerSession) -> dict[DeduplicationHash, Known]:
        """Return the ids that exist, if the cache of recent ids suggests any. One read can save failed attempts.

        As in ClickHouse, only asynchronous inserts do this: a batch has many ids, and a multi reports one conflict.
        """
        if not self.piece.is_async:
            return {}
        hashes, paths = self.piece.hashes, self._paths(self.piece.hashes)
        if listed := [block_hash for block_hash, path in zip(hashes, paths, strict=True) if path in self._listed_ids]:
            return dict.fromkeys(listed, Known("")) | await self._look(session, is_duplicate=True)
        if self._state.recent_ids.known(paths):
            # A lagging follower may still show the ids of dropped rows, and the block would pass for a duplicate.
            await session.sync(self._state.znodes.table.root)
            return await self._look(session)
        return {}

    async def _look(self, session: ServerSession, *, is_duplicate: bool = False) -> dict[DeduplicationHash, Known]:
        """Return the part's ids that exist now, in one round trip."""
        hashes = self.piece.hashes
        paths = self._paths(hashes)
        known: dict[DeduplicationHash, Known] = {}
        for each, path, answer in zip(hashes, paths, await session.get_many(paths), strict=True):
            if answer is None:
                self._state.recent_ids.missed(path)
            else:
                value, stat = answer
                known[each] = Known(value.decode("utf-8", "replace"), stat.ctime)
                self._state.recent_ids.saw(path)
        if known or is_duplicate:
            await self._state.list_ids(session)
        return known

    async def _resolve(self, session: ServerSession, path: str) -> PartOutcome | None:
        """Handle the id at `path`, which exists. A multi reports only its first conflict, so check the others too.

        As in ClickHouse, an id that is removed before it is read still counts, although its rows may be gone.
        """
        hashes = self.piece.hashes
        conflicting = hashes[self._paths(hashes).index(path)]
        known = await self._look(session, is_duplicate=True)
        return await self._without({conflicting: Known("")} | known)

    # --- outcomes --------------------------------------------------------------------------------------------

    async def _stored(self, part: StoredPart, lock: BlockNumberLock) -> PartOutcome:
        if delay_ms := self._state.structure.settings.sleep_before_commit_local_part_in_replicated_table_ms:
            await asyncio.sleep(delay_ms / 1000)
        # Meanwhile a new session may have activated the part, or detached it for a failed quorum.
        if self._state.store.pre_active(part.name) is part:
            self._state.activate(part)
        for path in self._paths(self.piece.hashes):
            self._state.recent_ids.saw(path)
        unknown = await self._wait_for_quorum([str(part.name)])
        if unknown := unknown or await self._wait_for_duplicates():
            return _as_unknown(self._outcome(InsertStatus.STORED, part_name=str(part.name)), unknown)
        return self._outcome(InsertStatus.STORED, part_name=str(part.name), warning=lock.warning)

    async def _duplicate(self) -> PartOutcome:
        outcome = await super()._duplicate()
        if unknown := await self._wait_for_duplicates():
            return _as_unknown(outcome, unknown)
        return outcome

    async def _wait_for_duplicates(self) -> ClickHouseError | None:
        """Wait until the original parts have this insert's quorum. Return why the status is unknown, if it is."""
        return await self._wait_for_quorum(self._duplicate_names(), repeated=True)

    async def _wait_for_quorum(self, names: Sequence[str], *, repeated: bool = False) -> ClickHouseError | None:
        """Wait until every part has its quorum. Return why the status is unknown, if it is."""
        if self._quorum is not None and self._terms is not None:
            try:
                for name in filter(None, map(PartName.try_parse, names)):
                    await self._state.reach(Point.BEFORE_QUORUM)
                    await self._quorum.wait(self._terms, name, self._limits.check, repeated=repeated)
            except (UnknownStatusOfInsert, QueryWasCancelled, TimeoutExceeded) as unknown:
                return unknown
        return None

    def _uncertain(self, part: StoredPart, problem: _Problem) -> PartOutcome:
        if self._state.store.pre_active(part.name) is part:  # see `_stored`
            self._state.show_uncertain_part(part)
        outcome = _as_unknown(self._outcome(InsertStatus.STORED, part_name=str(part.name)), problem)
        return replace(
            outcome,
            error=f"{problem}. The part is visible on this replica, and is detached in 300 seconds unless it was "
            "committed; insert the same block again",
        )


def _as_unknown(outcome: PartOutcome, problem: _Problem) -> PartOutcome:
    code = 0 if isinstance(problem, UnknownStatusOfInsert) else error_code(problem)
    return replace(outcome, status=InsertStatus.UNKNOWN, error=str(problem), error_code=code)
