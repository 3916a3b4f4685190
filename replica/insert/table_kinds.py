"""What an insert does otherwise in a replicated table and in one that is not: its quorum and its commit."""

from __future__ import annotations

from replica.api.commands import InsertOptions
from replica.api.errors import LogicalError
from replica.insert.commit import PartCommit
from replica.insert.local_commit import LocalCommit
from replica.insert.piece import Piece
from replica.insert.piece_commit import PieceCommit
from replica.quorum.insert_quorum import InsertQuorum, asked_quorum
from replica.state.non_replicated import PlainState
from replica.state.replicated import TableState
from replica.state.stored_table import StoredTable
from replica.storage.part_store import TemporaryPart


async def begin_quorum(table: StoredTable, options: InsertOptions, *, is_async: bool) -> InsertQuorum | None:
    """What an insert waits for besides its own commit; it can be had at this moment, as far as is known.

    A non-replicated table has no quorum. Raises BadArguments, TooFewLiveReplicas and
    UnsatisfiedQuorumForPreviousWrite.
    """
    quorum = asked_quorum(table, options, is_async=is_async) if isinstance(table, TableState) else None
    if quorum is not None:
        await quorum.begin()
    return quorum


def commit_of(
    table: StoredTable,
    piece: Piece,
    temporary: TemporaryPart,
    quorum: InsertQuorum | None = None,
    retries: int | None = None,
) -> PieceCommit:
    """What brings a written piece to its end."""
    match table:
        case TableState():
            return PartCommit(table, piece, temporary, quorum, retries)
        case PlainState():
            return LocalCommit(table, piece, temporary)
    raise LogicalError(f"Cannot insert into {table.full_name}")
