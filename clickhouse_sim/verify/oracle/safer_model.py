"""Detect a run that passed only where this model is safer than ClickHouse (docs/reference/differences.md).

No fault cuts the power, so no run depends on the model's default of `fsync_after_insert = 1`.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from clickhouse_sim.faults.catalog import Effect, Kind
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.statements import History, Hit, Statement
from clickhouse_sim.verify.report import Cause
from replica.api.commands import (
    Command,
    CreateTable,
    DropPartition,
    DropTable,
    InsertStatus,
    MovePartition,
    ReplacePartition,
)
from replica.api.fault_points import Point


def reliance_on_logs(history: History, run: str) -> Cause | None:
    """ClickHouse buffers each system log for `flush_interval_milliseconds`, by default 7.5 s (SystemLog.cpp)."""
    for log in sorted({log for statement in history.statements for log in statement.read_logs}):
        if read := _unflushed_read(history, log):
            return _cause(
                f"writes system.{log} at once. On ClickHouse, {read.label} of {run} could miss the latest writes",
                "Run SYSTEM FLUSH LOGS right before that read, with ON CLUSTER if there are several servers. If the "
                "read decides nothing, accept this gap.",
            )
    return None


def _unflushed_read(history: History, log: str) -> Statement | None:
    """A flush covers the writes on its servers, but running or queued ones only until another statement follows."""
    unflushed: set[Statement] = set()
    running: set[Statement] = set()
    for statement in history.statements:
        if statement.read_logs:
            if log in statement.read_logs and unflushed:
                return statement
        elif statement.kind & Kind.WRITE:
            unflushed.add(statement)
        elif statement.error:
            continue
        elif _flushes(statement, log):
            is_everywhere = statement.facts.is_on_cluster
            flushed = {write for write in unflushed if is_everywhere or write.replica == statement.replica}
            unflushed -= flushed
            running |= {write for write in flushed if (write.ended or math.inf) > statement.started}
            running |= {write for write in flushed if any(attempt.is_unconfirmed for attempt in write.attempts)}
        else:
            unflushed |= running
            running.clear()
    return None


def _flushes(statement: Statement, log: str) -> bool:
    names = statement.facts.table_names
    return "FLUSH_LOGS" in statement.facts.actions and (not names or log in names)


def reliance(history: History, hit: Hit) -> Cause | None:
    """Return a gap if the insert that a fault hit may have ended well only because the model is safer there."""
    target, fault = hit.attempt, hit.injection.fault
    if target is None:
        return None
    later = history.attempts[target.number :]
    if fault.effect is Effect.LOSE_DISK and target.paths and _was_stored_again(target, later):
        return _cause(
            "removes the deduplication ids of a lost part. ClickHouse keeps them and would drop the repeated insert",
            "Repeat lost rows with a new insert_deduplication_token.",
        )
    if cause := _duplicate_with_other_quorum(target, later):
        return cause
    if (fault.effect, fault.point) == (Effect.LOSE_SESSION, Point.BEFORE_COMMIT):
        return _read_of_uncertain_part(history, hit)
    return None


def _was_stored_again(target: Attempt, later: Sequence[Attempt]) -> bool:
    """Return True if a later insert stored a part with one of the target's block ids."""
    stored = {(table, part.block_id) for attempt in later for table, part in attempt.stored()}
    return any(part.block_id and (table, part.block_id) in stored for table, part in target.parts())


def _duplicate_with_other_quorum(target: Attempt, later: Sequence[Attempt]) -> Cause | None:
    """Find a later duplicate that the model made wait for a quorum, or fail for it, where ClickHouse would not."""
    duplicates = [(attempt, part) for attempt in later for _, part in attempt.parts() if part.known_ids]
    if any(part.status is InsertStatus.UNKNOWN and not attempt.has_quorum for attempt, part in duplicates):
        return _cause(
            "checks the quorum of the original part when it finds a duplicate. ClickHouse reports success",
            "Retry with the same insert_quorum as the first attempt.",
        )
    if not target.has_quorum and any(attempt.has_quorum for attempt, _ in duplicates):
        return _cause(
            "makes a duplicate wait for its own quorum. ClickHouse waits only for that of the original insert",
            "Set insert_quorum on the first attempt too.",
        )
    return None


def _read_of_uncertain_part(history: History, hit: Hit) -> Cause | None:
    """ClickHouse keeps such a part active for five minutes, also beside its retry (ReplicatedMergeTreeSink.cpp)."""
    is_retried = False
    for each in history.statements[hit.statement.number :]:
        if not each.error and any(_empties(command, hit.table) for command in each.commands):
            break
        if each.replica == hit.statement.replica and hit.table in each.reads:
            if each.is_read and not is_retried:
                return _cause(
                    "hides a part whose commit is uncertain. ClickHouse would show its rows to the SELECT and "
                    "remove them later",
                    "After an unknown status, retry the insert instead of checking for its rows.",
                )
            if each.attempts or any(isinstance(one, ReplacePartition | MovePartition) for one in each.commands):
                return _cause(
                    f"hides a part whose commit is uncertain. ClickHouse would keep it beside its retry for five "
                    f"minutes, and {each.label} would copy the rows twice",
                    f"After an unknown status, TRUNCATE {hit.table} and fill it again.",
                )
        is_retried |= bool(each.attempts)
    return None


def _empties(command: Command, table: str) -> bool:
    if isinstance(command, DropPartition | DropTable) or (isinstance(command, CreateTable) and command.or_replace):
        return f"{command.database}.{command.table}" == table
    return False


def _cause(difference: str, remedy: str) -> Cause:
    return Cause("safer-model", f"The rows are right, but only this model {difference}.", remedy)
