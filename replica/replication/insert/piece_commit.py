"""The commit steps that replicated and non-replicated tables share.

If an id exists, the part is rewritten without that token's rows and retried, until no id conflicts or no row is left.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import dataclass, replace
from functools import partial

from replica.api.commands import InsertStatus, PartOutcome
from replica.dedup.hashes import DeduplicationHash
from replica.replication.insert.piece import Piece
from replica.replication.state.stored_table import StoredTable
from replica.storage.parts.file_names import INSERT_PREFIX
from replica.storage.parts.part_store import TemporaryPart
from replica.storage.telemetry.profile_events import ProfileEvent


@dataclass(frozen=True, slots=True)
class Known:
    """An existing id: its part and its creation time (ms since 1970, 0 if unknown)."""

    part_name: str
    since_ms: int = 0


class PieceCommit(ABC):
    """Commit one piece that has been written as a temporary part.

    `piece` is the one being attempted: the original, or what remains of it after conflicts. `error_code` is the code
    (ErrorCodes.cpp) of the last attempt's error, or 0 if it had none.
    """

    def __init__(self, table: StoredTable, piece: Piece, temporary: TemporaryPart) -> None:
        self._table = table
        self.piece = piece
        self._temporary = temporary
        self._duplicates: dict[DeduplicationHash, Known] = {}
        self._rewrites = 0
        self.error_code = 0

    @abstractmethod
    async def run(self) -> PartOutcome:
        """Retry until the piece has an outcome. No temporary part remains, whatever the outcome."""

    async def _without(self, known: dict[DeduplicationHash, Known]) -> PartOutcome | None:
        """Remove the rows of these ids. Return the outcome if none is left."""
        table = self._table
        table.server.events.add(ProfileEvent.DUPLICATED_INSERTED_BLOCKS, len(known))
        self._duplicates |= known
        smaller = await table.environment.workers.run("rewrite part", partial(self.piece.without, set(known)))
        if smaller is None:
            return await self._duplicate()
        smaller = replace(smaller, image=smaller.image.with_uuid(table.new_part_uuid()))
        temporary = await table.store.write_temporary(INSERT_PREFIX, smaller.image)
        await table.store.discard(self._temporary)
        self.piece, self._temporary = smaller, temporary
        self._rewrites += 1
        return None

    async def _put_away(self) -> None:
        """Delete a part that was not stored, or return it to `detached/` if it came from there."""
        store, detached_folder = self._table.store, self.piece.detached_folder
        if detached_folder:
            await store.detached.take_in(self._temporary.folder, detached_folder)
        else:
            await store.discard(self._temporary)

    async def _duplicate(self) -> PartOutcome:
        await self._put_away()
        return self._outcome(InsertStatus.DUPLICATE, part_name=self._duplicate_of(), removed_rows=self.piece.rows)

    async def _not_stored(self, error: str) -> PartOutcome:
        await self._put_away()
        return self._outcome(InsertStatus.NOT_STORED, error=error)

    def _duplicate_of(self) -> str:
        return ", ".join(self._duplicate_names())

    def _duplicate_names(self) -> list[str]:
        return list({known.part_name: None for known in self._duplicates.values() if known.part_name})

    def _outcome(
        self,
        status: InsertStatus,
        *,
        part_name: str = "",
        error: str = "",
        warning: str = "",
        removed_rows: int | None = None,
    ) -> PartOutcome:
        piece = self.piece
        since = [known.since_ms for known in self._duplicates.values() if known.since_ms]
        return PartOutcome(
            partition_id=piece.partition_id,
            status=status,
            rows=piece.rows,
            part_name=part_name,
            block_id=",".join(piece.block_ids),
            error=error,
            known_ids={each.block_id: known.part_name for each, known in self._duplicates.items()},
            removed_rows=piece.removed_rows if removed_rows is None else removed_rows,
            rewrites=self._rewrites,
            duplicate_of=self._duplicate_of(),
            duplicate_since=min(since, default=0) / 1000,
            warning=warning,
            error_code=self.error_code if status is InsertStatus.NOT_STORED else 0,
        )
