"""Recognize the statements and inserts of the run without faults in a run that retries, skips and starts over.

Batches that differ in every column between runs can only be counted, and so can consecutive equal statements. If a
client resends one of those without a fault, the next fault fires one place early.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Hashable

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.schedule import Place
from clickhouse_sim.verify.history.statements import History, Statement, overlapping


class Places:
    """Identifies each place by what is equal in two runs without faults: its text, and an insert's first values.

    Both histories must have the same vocabulary. `order` lists the places. A read that repeats the statement just
    before it is a poll, and has the place of the first one. `threaded` are the numbers of the statements during which
    the program has several threads. A loop, which is a shape and a table, is among the `parallel_loops` if its own
    statements have overlapped.
    """

    def __init__(self, first: History, second: History) -> None:
        ours, theirs = _features(first), _features(second)
        self._stable = {key for key, values in ours.items() if _is_stable(values, theirs[key])}
        self.order: list[Place] = []
        self.indexes: dict[Hashable, list[int]] = defaultdict(list)
        self.polls: set[int] = set()
        previous = None
        for statement in first.statements:
            identity = self.identity(statement, None)
            if statement.is_read and identity == previous:
                self.polls.add(statement.number)
            elif statement.kind not in (Kind.NONE, Kind.INSERT):
                self._add(identity, (statement.number, 0))
            for attempt in statement.attempts:
                self._add(self.identity(statement, attempt), (statement.number, attempt.number))
            previous = identity
        self.unique = {self.order[indexes[0]] for indexes in self.indexes.values() if len(indexes) == 1}
        self.threaded = _threaded(first, second)
        self.parallel_loops = _parallel_loops(first) | _parallel_loops(second)
        self._writes = self._acknowledged(first)

    def _add(self, identity: Hashable, place: Place) -> None:
        self.indexes[identity].append(len(self.order))
        self.order.append(place)

    def is_complete(self, history: History) -> bool:
        """Return True if every write of the run without faults has been acknowledged in this run."""
        return self._acknowledged(history) >= self._writes

    def _acknowledged(self, history: History) -> Counter[Hashable]:
        writes = (write for write in history.statements if not (write.is_read or write.error))
        return Counter(self.identity(write, next(iter(write.attempts), None)) for write in writes)

    def identity(self, statement: Statement, attempt: Attempt | None) -> Hashable:
        text = statement.sql if (statement.shape, "") in self._stable else statement.shape
        if attempt is None:
            return text
        return text, *(values for name, values in attempt.heads.items() if (statement.shape, name) in self._stable)


def _threaded(first: History, second: History) -> range:
    """Return the statements from the first to the last of a shape that has overlapped another in either run."""
    shapes = {statement.shape for run in (first, second) for statement in overlapping(run.statements)}
    numbers = [statement.number for statement in first.statements if statement.shape in shapes]
    return range(numbers[0], numbers[-1] + 1) if numbers else range(0)


def _parallel_loops(history: History) -> set[tuple[str, str]]:
    loops: dict[tuple[str, str], list[Statement]] = defaultdict(list)
    for statement in history.statements:
        loops[statement.shape, statement.attempts[0].table if statement.attempts else ""].append(statement)
    return {loop for loop, statements in loops.items() if overlapping(statements)}


def _is_stable(first: Counter[Hashable], second: Counter[Hashable]) -> bool:
    """One run may have more of the same values, because its client has resent a request."""
    return first.keys() == second.keys() and (first <= second or second <= first)


def _features(history: History) -> dict[tuple[str, str], Counter[Hashable]]:
    """Count the texts of each shape, under an empty name, and the first values of each column."""
    features: dict[tuple[str, str], Counter[Hashable]] = defaultdict(Counter)
    for statement in history.statements:
        features[statement.shape, ""][statement.sql] = 1
        for attempt in statement.attempts:
            for name, values in attempt.heads.items():
                features[statement.shape, name][values] += 1
    return features


class Cursor:
    """Follows one run through the places."""

    def __init__(self, places: Places) -> None:
        self._places = places
        self._furthest = -1
        self._latest: Statement | None = None  # the latest statement at the furthest place
        self._visited: set[int] = set()

    def move_to(self, place: Place, statement: Statement) -> None:
        self._furthest, self._latest = bisect_right(self._places.order, place) - 1, statement

    def follow(self, statement: Statement, attempt: Attempt | None) -> tuple[Place, bool] | None:
        """Return the place and whether the run has been there before, or None if the run without faults lacks it.

        Of several equal statements, this is the next one only if the place before it has been passed without a fault.
        """
        indexes = self._places.indexes.get(self._places.identity(statement, attempt))
        if not indexes:
            return None
        later = bisect_right(indexes, self._furthest)
        has_passed = self._latest is None or self._latest is statement or not self._latest.fault
        is_next = has_passed and indexes[later : later + 1] == [self._furthest + 1]
        index = indexes[later] if is_next or later == 0 else indexes[later - 1]
        if index >= self._furthest:
            self._furthest, self._latest = index, statement
        is_repeated = index in self._visited
        self._visited.add(index)
        return self._places.order[index], is_repeated
