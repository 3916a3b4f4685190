"""Commit one part of an insert into a non-replicated table.

ClickHouse: MergeTreeSink.cpp. The block number is allocated first, so a duplicate leaves a gap. The part becomes
active before its ids are logged. After a crash in between, a retry is stored again.
"""

from __future__ import annotations

from replica.api.commands import InsertStatus, PartOutcome
from replica.api.errors import ClickHouseError
from replica.api.fault_points import Point
from replica.protocol.part_name import PartName
from replica.replication.insert.piece import Piece
from replica.replication.insert.piece_commit import Known, PieceCommit
from replica.replication.state.non_replicated import PlainState
from replica.storage.parts.part_store import TemporaryPart
from replica.storage.telemetry.part_log import error_code


class LocalCommit(PieceCommit):
    """Commit one partition's part, deduplicating against the table's local log."""

    def __init__(self, state: PlainState, piece: Piece, temporary: TemporaryPart) -> None:
        super().__init__(state, piece, temporary)
        self._state = state

    async def run(self) -> PartOutcome:
        outcome = None
        while outcome is None:
            try:
                outcome = await self._attempt()
            except (ClickHouseError, OSError) as problem:
                self.error_code = error_code(problem)
                outcome = await self._not_stored(str(problem))
        return outcome

    async def _attempt(self) -> PartOutcome | None:
        """Make one attempt. Return the outcome, or None to retry at once with a rewritten part."""
        state, piece = self._state, self.piece
        async with state.committing:
            name = PartName.inserted(piece.partition_id, state.next_block_number(), piece.level)
            known = state.known_blocks.known(piece.block_ids)
            if not known:
                await state.reach(Point.BEFORE_COMMIT)
                outcome = await self._store(name)
                await state.reach(Point.AFTER_COMMIT)
                return outcome
            await state.save_log()  # report a duplicate only if its id is durable
        return await self._without(
            {each: Known(str(known[each.block_id])) for each in piece.hashes if each.block_id in known}
        )

    async def _store(self, name: PartName) -> PartOutcome:
        state = self._state
        state.activate(await state.store.publish(self._temporary, name, state.now()))
        if not self.piece.block_ids:
            return self._outcome(InsertStatus.STORED, part_name=str(name))
        state.known_blocks.add(name, self.piece.block_ids)
        try:
            await state.save_log()
        except OSError as problem:
            return self._outcome(
                InsertStatus.UNKNOWN,
                part_name=str(name),
                error=f"the part was stored, but its deduplication id could not be written: {problem}; insert "
                "the same block again",
            )
        return self._outcome(InsertStatus.STORED, part_name=str(name))
