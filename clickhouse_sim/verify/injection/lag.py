"""Decide when a replica that verify keeps behind may catch up. Each backend holds and releases its own queues.

A replica catches up only as far as the program waits, and sleeping is not waiting. A poll of a system table waits at
its first repetition. Any other read, refused statement or deduplicated insert waits once it has been repeated for the
length of an outage: first for its own tables, and after another outage for all.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass

from clickhouse_sim.verify.history.conditions import Staleness
from clickhouse_sim.verify.history.schedule import Outage
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.options import Options
from replica.api.commands import AlterTable

BLOCKED_SECONDS = 10.0  # a statement that runs so long may be waiting for a queue that is held
_MOST_WRITES = 100  # a held table executes no merges, and must not reach parts_to_delay_insert, once 150


def alters_among(writes: Iterable[Statement]) -> list[Statement]:
    """Return those that change a table's definition."""
    return [write for write in writes if any(isinstance(command, AlterTable) for command in write.commands)]


@dataclass(slots=True)
class Poll:
    """Statements of one shape since the last write. With `is_in_vain`, they wait for more than they read."""

    last: Statement
    patience: Outage
    rounds: int = 0  # how often replicas have caught up for them
    is_in_vain: bool = False

    def awaited(self, tables: Collection[str], mutating: Collection[str]) -> list[str]:
        """Return those of a server's tables that the poll reads or names, or all if there are none."""
        poll = self.last
        words = poll.facts.strings | poll.facts.table_names - poll.inspects
        named = [table for table in tables if table in poll.reads or table.partition(".")[2] in words] or list(tables)
        if poll.inspects == {"mutations"}:
            return [table for table in named if table in mutating]
        return [] if poll.inspects == {"distribution_queue"} else named


class LagPolicy:
    """Until `begin`, and always with Staleness.NONE, a replica catches up before a statement uses it."""

    def __init__(self, staleness: Staleness, options: Options) -> None:
        self.staleness = staleness
        self.has_begun = self.is_visible = False
        self._limits = (options.outage_attempts, options.outage_seconds)
        self._polls: dict[str, tuple[Statement, Poll]] = {}  # by shape, each with its latest statement

    def begin(self) -> None:
        self.has_begun = True
        self.is_visible = self.staleness is not Staleness.NONE

    def must_catch_up(self, missing: int) -> bool:
        """Return True if a table that lacks so many writes must execute them before it misses another."""
        return missing >= _MOST_WRITES or (self.staleness is Staleness.LAST_WRITE and not self.is_visible)

    def due_poll(self, statement: Statement) -> Poll | None:
        """Return the poll that a statement continues, if it has lasted long enough for replicas to catch up."""
        last, poll = self._polls.get(statement.shape) or (statement, Poll(statement, Outage(*self._limits)))
        self._polls[statement.shape], poll.last = (statement, poll), last
        if last.fault or (poll.patience.fails_attempt() and not (last.inspects and poll.patience.failed > 1)):
            return None
        poll.patience, poll.rounds = Outage(*self._limits), poll.rounds + 1
        most_rounds = poll.patience.attempts if last.inspects else 1
        poll.is_in_vain = bool(last.error) or (last.is_read and poll.rounds > most_rounds)
        is_waiting = last.error or last.is_read or any(attempt.deduplicated() for attempt in last.attempts)
        return poll if is_waiting else None

    def note_progress(self) -> None:
        """Call after a write. A program that makes progress is not waiting."""
        for _, poll in self._polls.values():
            poll.patience.failed = poll.rounds = 0
