"""What the runs without faults show about a program, and how far a run with faults departs from them."""

from __future__ import annotations

from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import ABOUT_REQUESTS, Hit, Statement
from replica.api.commands import RowSource
from replica.api.fault_points import Point


class Traits:
    """`clean` and `again` are the runs without faults, which began in different seconds.

    With `sends_vary`, the program itself may put the time into its writes. `fixed_tokens` are the numbers of the
    inserts whose deduplication cannot depend on the clock.
    """

    def __init__(self, clean: Observation, again: Observation) -> None:
        self._clean = clean
        self._shapes = [statement.shape for statement in clean.history.statements]
        self.is_concurrent = clean.history.is_concurrent() or again.history.is_concurrent()
        self.only_appends = _only_appends(clean)
        pairs = list(zip(clean.attempts, again.attempts, strict=False))
        self.sends_vary = _write_texts(clean) != _write_texts(again) or any(
            one.token != other.token or not (one.token or one.has_rows_of(other)) for one, other in pairs
        )
        # Only then does every server know the ids of every insert.
        self._shares_ids = len(clean.topology.shards) == 1 and all(attempt.paths for attempt in clean.attempts)
        self.fixed_tokens: frozenset[int] = frozenset()
        if self.only_appends and self._shares_ids:
            self.fixed_tokens = frozenset(
                one.number for one, other in pairs if one.token and _ids(one) == _ids(other)
            )

    def only_retries(self, seen: Observation) -> bool:
        """Return True if, apart from the failed statements, one start has sent the same as without faults."""
        shapes = [statement.shape for statement in seen.history.statements if not statement.fault]
        return not seen.exit.restarts and shapes == self._shapes

    def only_resends(self, seen: Observation) -> bool:
        """Return True if, from its first fault on, the program has sent only its usual inserts and idle reads.

        It then cannot have learned which copy of an insert was stored.
        """
        if not (seen.hits and self._shares_ids):
            return False
        if self.is_concurrent and any(map(_depends_on_other_threads, seen.history.statements)):
            return False
        harmless = ABOUT_REQUESTS if self.is_concurrent else {"SESSION_IS_LOCKED"}
        for statement in seen.history.statements[min(hit.statement.number for hit in seen.hits) - 1 :]:
            if statement.error in harmless:  # its own late request is still running
                continue
            if statement.sees_data or statement.refusal or statement.shape not in self._shapes:
                return False
            if not (statement.is_read or (statement.is_insert and all(map(_has_awaited_rows, statement.attempts)))):
                return False
        return True

    def is_resent(self, seen: Observation) -> bool:
        """As `only_resends`, without a checkpoint, and every second copy was dropped as a duplicate."""
        has_resumed = seen.exit.restarts and seen.exit.has_used_state
        return not has_resumed and self.only_resends(seen) and self._has_usual_commits(seen)

    def _has_usual_commits(self, seen: Observation) -> bool:
        """Threads may draw new tokens in each run, so theirs are only counted."""
        (count, tokens), (usual_count, usual_tokens) = _commits(seen), _commits(self._clean)
        has_usual_tokens = len(tokens) == len(usual_tokens) if self.is_concurrent else tokens == usual_tokens
        return count == usual_count and has_usual_tokens

    def has_nothing_to_repair(self, seen: Observation) -> bool:
        """Return True if each failed request was executed in full, and no second copy was stored.

        Otherwise a late request, or a retry that a thread sends after another one's fault, counts as masked.
        """
        faults = {hit.injection.fault for hit in seen.hits}
        is_late = all(fault.is_late for fault in faults)
        is_after = self.is_concurrent and all(fault.point is Point.BEFORE_RESPONSE for fault in faults)
        return (is_late or is_after) and self.is_resent(seen)

    def has_fixed_ids(self, seen: Observation, hits: list[Hit]) -> bool:
        """Return True if the retries after these faults were dropped for ids that do not depend on the clock."""
        return all(hit.injection.position in self.fixed_tokens for hit in hits) and self.is_resent(seen)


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


def _write_texts(seen: Observation) -> set[str]:
    return {statement.sql for statement in seen.history.statements if not statement.is_read}


def _depends_on_other_threads(statement: Statement) -> bool:
    """Return True if it has shared a flush, or is a read that may have run during another thread's insert."""
    return statement.sees_data or any(len(attempt.flushed_with) > 1 for attempt in statement.attempts)


def _has_awaited_rows(attempt: Attempt) -> bool:
    return attempt.options.row_source is RowSource.DATA and not (attempt.is_opaque or attempt.is_unconfirmed)


def _ids(attempt: Attempt) -> tuple[str, ...]:
    """Return the token and block ids of an insert.

    The token alone is not enough: a block id also has the partition, which can come from the clock.
    """
    return attempt.token, *(part.block_id or "" for _, part in attempt.parts())


def _commits(seen: Observation) -> tuple[int, set[str]]:
    """Return the number of committed parts, and all tokens."""
    count = sum(attempt.times_at(Point.AFTER_COMMIT) for attempt in seen.attempts)
    return count, {attempt.token for attempt in seen.attempts}
