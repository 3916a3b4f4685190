"""Detect a run that passed only where this model is safer than ClickHouse (docs/differences.md).

No fault cuts the power, so no run depends on the model's default of `fsync_after_insert = 1`.
"""

from __future__ import annotations

from itertools import takewhile

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.history import History
from clickhouse_sim.verify.report import Cause
from clickhouse_sim.verify.trial import Hit
from replica.api.commands import InsertStatus
from replica.api.fault_points import Point


def reliance(history: History, hit: Hit) -> Cause | None:
    target, fault = hit.attempt, hit.injection.fault
    if target is None:
        return None
    later = [(each, *part) for each in history.attempts[target.number :] for part in each.parts()]
    stored_again = {(table, part.block_id) for _, table, part in later if part.status is InsertStatus.STORED}
    is_replicated = any(path for _, path in target.points)
    was_repeated = any(part.block_id and (table, part.block_id) in stored_again for table, part in target.parts())
    if fault.effect is Effect.LOSE_DISK and is_replicated and was_repeated:
        return _cause(
            "removes the deduplication ids of a lost part. ClickHouse keeps them and would drop the repeated insert",
            "Use insert_quorum, or repeat lost rows with a new insert_deduplication_token.",
        )
    if any(part.status is InsertStatus.UNKNOWN and part.known_ids and not each.has_quorum for each, _, part in later):
        return _cause(
            "checks the quorum of the original part when it finds a duplicate. ClickHouse reports success",
            "Retry with the same insert_quorum as the first attempt.",
        )
    if any(part.known_ids and each.has_quorum and not target.has_quorum for each, _, part in later):
        return _cause(
            "makes a duplicate wait for its own quorum. ClickHouse waits only for that of the original insert",
            "Set insert_quorum on the first attempt too.",
        )
    was_not_applied = (fault.effect, fault.point) == (Effect.LOSE_SESSION, Point.BEFORE_COMMIT)
    following = takewhile(lambda each: not each.attempts, history.statements[hit.statement.number :])
    if was_not_applied and any(each.replica == target.replica and target.table in each.reads for each in following):
        return _cause(
            "hides a part whose commit is uncertain. ClickHouse would show its rows to the SELECT and "
            "remove them later",
            "After an unknown status, retry the insert instead of checking for its rows.",
        )
    return None


def _cause(difference: str, remedy: str) -> Cause:
    return Cause("safer-model", f"The rows are right, but only this model {difference}.", remedy)
