"""The two insert steps that differ between replicated and non-replicated tables: the quorum and the commit."""

from __future__ import annotations

from replica.api.commands import InsertOptions
from replica.api.errors import LogicalError
from replica.replication.insert.commit import PartCommit
from replica.replication.insert.local_commit import LocalCommit
from replica.replication.insert.piece import Piece
from replica.replication.insert.piece_commit import PieceCommit
from replica.replication.quorum.insert_quorum import InsertQuorum, asked_quorum
from replica.replication.state.non_replicated import PlainState
from replica.replication.state.replicated import TableState
from replica.replication.state.stored_table import StoredTable
from replica.storage.parts.part_store import TemporaryPart


async def begin_quorum(table: StoredTable, options: InsertOptions, *, is_async: bool) -> InsertQuorum | None:
    """Return the quorum that the insert must wait for, if any, after checking that it is currently reachable.

    A non-replicated table has no quorum. Without a session, the check is left to the commit. Raises BadArguments,
    TooFewLiveReplicas and UnsatisfiedQuorumForPreviousWrite.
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
    options: InsertOptions | None = None,
) -> PieceCommit:
    """Return the commit of a written piece for this kind of table."""
    match table:
        case TableState():
            return PartCommit(table, piece, temporary, quorum, options)
        case PlainState():
            return LocalCommit(table, piece, temporary)
    raise LogicalError(f"Cannot insert into {table.full_name}")
