"""The rows that a program sends in every run without faults, by which a later run shows what is still to come."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.statements import Statement

Rows = Counter[int]
"""Counts hashes of a table's name and a row. Any other write counts as one row, by its shape."""


@dataclass(frozen=True, slots=True)
class UsualRows:
    """The rows that both runs without faults sent. They only decide how long to wait, never whether a run is right.

    If both runs insert the ids 1 and 2, each with the current time, only the column `id` identifies a row. A later
    run that has so far inserted id 1 then lacks one row, whatever its times are.
    """

    columns: Mapping[str, Sequence[str]]  # by table, those that had the same values in both runs
    rows: Rows  # of the statements that succeeded

    @classmethod
    def of(cls, first: Sequence[Statement], second: Sequence[Statement]) -> UsualRows:
        ours, theirs = _distinct_values(first), _distinct_values(second)
        columns: dict[str, list[str]] = {}
        for (table, name), values in ours.items():
            if values == theirs.get((table, name)):
                columns.setdefault(table, []).append(name)
        empty = cls(columns, Counter())
        first_rows, second_rows = (
            empty.rows_in(statement for statement in run if not statement.error) for run in (first, second)
        )
        return cls(columns, first_rows & second_rows)

    def rows_in(self, statements: Iterable[Statement]) -> Rows:
        rows: Rows = Counter()
        for statement in statements:
            if not (statement.is_read or statement.is_insert):
                rows[hash(statement.shape)] += 1
            for attempt in statement.attempts:
                rows.update(self._hashes(attempt))
        return rows

    def _hashes(self, attempt: Attempt) -> Iterable[int]:
        values = [attempt.values[name] for name in self.columns.get(attempt.table, ()) if name in attempt.values]
        if not values:  # such rows can only be counted
            return [hash(attempt.table)] * attempt.block.num_rows
        return (hash((attempt.table, row)) for row in zip(*values, strict=True))


def _distinct_values(statements: Sequence[Statement]) -> dict[tuple[str, str], set[str]]:
    distinct: dict[tuple[str, str], set[str]] = {}
    for attempt in (attempt for statement in statements for attempt in statement.attempts):
        for name, values in attempt.values.items():
            distinct.setdefault((attempt.table, name), set()).update(values)
    return distinct
