"""The runs and waits that cannot change the result, given what earlier runs have shown.

docs/concepts/verify-coverage.md has the reason for each rule.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence, Set
from dataclasses import dataclass

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import Injection, Place, Schedule
from clickhouse_sim.verify.history.statements import Statement
from replica.api.commands import InsertStatus, RowSource
from replica.api.fault_points import Point


@dataclass(frozen=True, slots=True)
class Shortcuts:
    """The `equivalent` cells of a task need no run. The other two apply only to a run that `Evidence.is_resent`.

    With `same_second`, its faults need not wait for the clock. With `same_server`, it need not be repeated with the
    retries on another server.
    """

    equivalent: Schedule = ()
    same_second: bool = False
    same_server: bool = False


class Evidence:
    """What right runs have shown about the program. `clean` and `again` are the runs without faults."""

    def __init__(self, clean: Observation, again: Observation) -> None:
        self._clean = clean.history
        self._has_one_shard = len(clean.topology.shards) == 1
        self._is_sequential = not (clean.history.is_concurrent() or again.history.is_concurrent())
        pairs = list(zip(clean.attempts, again.attempts, strict=False))
        self.only_appends = _only_appends(clean)
        self._fixed_tokens = {
            one.number for one, other in pairs if self.only_appends and one.token and _ids(one) == _ids(other)
        }
        self._varying = {(one.table, name) for one, other in pairs for name in _changed_columns(one, other)}
        self._resent: dict[str, set[Place]] = defaultdict(set)  # by fault
        self._outwaited: set[Place] = set()

    def add(self, resent: Iterable[Injection], outwaited: Iterable[Injection]) -> None:
        """Take the cells of which every run `is_resent`, and the delays that the program waited for."""
        for cell in resent:
            if cell.fault.name in ("lost-response", "late-request", "slow-request"):
                self._resent[cell.fault.name].add(cell.place)
        self._outwaited.update(cell.place for cell in outwaited if cell.fault.name == "slow-request")

    def shortcuts(self, cells: Schedule) -> Shortcuts:
        return Shortcuts(
            tuple(filter(self._is_equivalent, cells)),
            all(map(self._ignores_clock, cells)),
            all(map(self._ignores_server, cells)),
        )

    def only_retries(self, seen: Observation) -> bool:
        """Return True if, apart from the failed statements, one start has sent the same as without faults."""
        shapes = [statement.shape for statement in seen.history.statements if not statement.fault]
        return not seen.exit.restarts and shapes == [statement.shape for statement in self._clean.statements]

    def has_fixed_ids(self, seen: Observation) -> bool:
        """Return True if each failed insert was resent, and dropped for an id that does not depend on the clock."""
        has_tokens = all(hit.injection.position in self._fixed_tokens for hit in seen.hits)
        return has_tokens and self._has_one_shard and self.is_resent(seen)

    def is_resent(self, seen: Observation) -> bool:
        """Return True if the program only resent each failed insert, and the later copy was dropped as a duplicate.

        From its first fault on, it has sent nothing but rows. So it cannot have learned which copy was stored.
        """
        statements = seen.history.statements
        if not (seen.hits and self._is_sequential and self.only_retries(seen)):
            return False
        is_late = seen.hits[0].injection.fault.is_late
        failed: list[Attempt] = []
        for statement in statements[seen.hits[0].statement.number - 1 :]:
            if not _only_sends_rows(statement) or (statement.error and not statement.fault):
                return False
            [attempt] = statement.attempts
            if statement.fault:
                failed.append(attempt)
            elif failed:
                if not (self._repeats(attempt, failed) and _is_dropped(failed[0] if is_late else attempt)):
                    return False
                failed = []
        return not failed

    def _repeats(self, retry: Attempt, failed: Sequence[Attempt]) -> bool:
        return all(
            (retry.table, retry.options, retry.block.schema) == (first.table, first.options, first.block.schema)
            and retry.block.num_rows == first.block.num_rows
            and all((retry.table, name) in self._varying for name in _changed_columns(retry, first))
            for first in failed
        )

    def _is_equivalent(self, cell: Injection) -> bool:
        """Over HTTP, the program cannot tell `stalled-request` and `slow-response` from `slow-request`."""
        if cell.fault.effect is not Effect.DELAY or cell.fault.is_late:
            return False
        statement = self._clean.statements[cell.statement - 1]
        is_silent = statement.is_http and not statement.sends_status_early and self._is_sequential
        if cell.place in self._outwaited:
            return is_silent or cell.fault.is_before
        return is_silent and self._was_resent(cell, "slow-request", "lost-response")

    def _ignores_clock(self, cell: Injection) -> bool:
        if cell.position not in self._fixed_tokens or not self._was_resent(cell, "lost-response"):
            return False
        if cell.fault.is_late:
            return cell.fault.effect is not Effect.DELAY
        if cell.fault.point is Point.AFTER_COMMIT:  # of the only part
            return self._clean.attempts[cell.position - 1].times_at(Point.AFTER_COMMIT) == 1
        return cell.fault.point is Point.BEFORE_RESPONSE and not (
            cell.fault.ends_program or cell.fault.outlasts_client
        )

    def _ignores_server(self, cell: Injection) -> bool:
        return self._was_resent(cell, "late-request") and bool(self._clean.attempts[cell.position - 1].paths)

    def _was_resent(self, cell: Injection, *faults: str) -> bool:
        """With several shards, the clock or chance may choose where a retry goes."""
        return (
            self._has_one_shard and bool(cell.position) and all(cell.place in self._resent[name] for name in faults)
        )


def _only_appends(clean: Observation) -> bool:
    """Return True if nothing acts on the inserted values, so that a timestamp can change only a block id."""
    named = {clean.tables.shown(attempt.table) for attempt in clean.attempts}
    for table, contents in clean.tables.contents.items():
        if contents.rows and (contents.unmerged or table not in named):  # a merging engine, or a view's target
            return False
    if not clean.attempts or any(statement.reads for statement in clean.history.statements):
        return False
    writes = (sent for sent in clean.history.statements[clean.attempts[0].statement :] if not sent.is_read)
    return all(write.is_insert for write in writes) and not clean.stated.tables


def _only_sends_rows(statement: Statement) -> bool:
    if len(statement.attempts) != 1 or statement.reads or statement.local_reads or statement.stale:
        return False
    [attempt] = statement.attempts
    return attempt.options.row_source is RowSource.DATA and not (attempt.is_opaque or attempt.is_unconfirmed)


def _ids(attempt: Attempt) -> tuple[str, ...]:
    """A block id also has the partition, which can come from the clock."""
    return attempt.token, *(part.block_id or "" for _, part in attempt.parts())


def _is_dropped(attempt: Attempt) -> bool:
    """Return True if all its parts are duplicates, also in the targets of views."""
    return {part.status for _, part in attempt.parts()} == {InsertStatus.DUPLICATE}


def _changed_columns(one: Attempt, other: Attempt) -> Set[str]:
    shared = set(one.block.column_names) & set(other.block.column_names)
    return {name for name in shared if not one.block[name].equals(other.block[name])}
