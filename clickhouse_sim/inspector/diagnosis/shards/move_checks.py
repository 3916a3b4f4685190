"""Checks of the moves of parts between shards."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from clickhouse_sim.inspector.diagnosis.causes import MERGE_PATIENCE
from clickhouse_sim.inspector.diagnosis.findings import Severity
from clickhouse_sim.inspector.diagnosis.shards.problems import ShardProblem
from clickhouse_sim.inspector.diagnosis.wording import duration
from clickhouse_sim.inspector.model.shards import Move
from clickhouse_sim.inspector.model.table import Table
from replica.protocol.part_move import MoveState, PartMove
from replica.protocol.plurals import counted, listed
from replica.protocol.quoting import abbreviated

_AT_SOURCE = (MoveState.SYNC_SOURCE, MoveState.SOURCE_DROP)
_AT_DESTINATION = (MoveState.SYNC_DESTINATION, MoveState.DESTINATION_FETCH, MoveState.DESTINATION_ATTACH)
_ON_BOTH = (MoveState.DESTINATION_ATTACH, MoveState.SOURCE_DROP_PRE_DELAY, MoveState.SOURCE_DROP)


def move_problems(moves: Sequence[Move], tables: Sequence[Table], stuck_after: float) -> Iterator[ShardProblem]:
    """Report the first of a table's unfinished moves. The others wait behind it."""
    for each in moves[:1]:
        table, move, age = each.table, each.move, each.table.age(each.since)
        if move is None:
            unreadable = f"Cannot read the part move {table.path}/part_moves_shard/{each.task}."
            yield ShardProblem(Severity.UNKNOWN, "unreadable", table.table_name, table.path, "", unreadable)
            return
        action = "rollback of the move" if move.rollback else "move"
        evidence = f"The {action} of {move.part_name} to {move.to_shard} is in {move.state}."
        evidence += f" It last progressed {duration(age)} ago."
        if move.state in _ON_BOTH:
            evidence += " A query of both shards may see its rows twice."
        if len(moves) > 1:
            evidence += f" It holds up {counted(len(moves) - 1, 'later move')}."
        severity, kind, replica = None, "part-move-running", ""
        if age >= stuck_after and (absent := _absent_replicas(table, move, tables)):
            severity, kind, replica = Severity.ERROR, "part-move-replica-inactive", absent[0]
            evidence += f" It needs {listed(absent)}, which must be active."
        elif age >= stuck_after * MERGE_PATIENCE:
            severity, kind = Severity.WARNING, "part-move-stuck"
        if move.last_exception and not replica:
            evidence += f" The last error is: {abbreviated(' '.join(move.last_exception.split()), 400)}"
        is_running = any(other.name == replica and other.is_running for each in tables for other in each.replicas)
        yield ShardProblem(
            severity, kind, table.table_name, table.path, replica, evidence, age, move.part_name, is_running
        )


def _absent_replicas(source: Table, move: PartMove, tables: Sequence[Table]) -> list[str]:
    """Return the inactive replicas that the move waits for.

    A state that writes a log entry waits for every replica of that shard, and each state needs one of the source.
    """
    if all(replica.is_active is False for replica in source.replicas):
        return [replica.name for replica in source.replicas]
    at_destination = _AT_DESTINATION[-1:] if move.rollback else _AT_DESTINATION
    if move.state in at_destination:
        awaited = [table for table in tables if table.path == move.destination.root]
    elif move.state in _AT_SOURCE and not move.rollback:
        awaited = [source]
    else:
        return []
    return [replica.name for table in awaited for replica in table.replicas if replica.is_active is False]
