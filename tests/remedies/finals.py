"""What a query with FINAL returns for each engine, and the record of what the application wrote.

The judge needs the answers of stopped servers too, and must not spend simulated time, so it computes them here from
the rows of parts. test_answers.py compares this with the SQL engine.

Each insert has one row of its own, its receipt, which no later row replaces. The receipts show which inserts a
replica has, however its parts were merged or renamed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

FIRST_RECEIPT = 1000
ENGINES = {
    "plain": "",
    "replacing": "",
    "replacing_version": "version",
    "replacing_deleted": "version, is_deleted",
    "summing": "amount",
    "aggregating": "",
    "collapsing": "sign",
    "versioned_collapsing": "sign, version",
}
"""The arguments of each engine."""

Answer = tuple[tuple[int, int], ...]
"""The result of SELECT id, amount * sign FROM table FINAL, sorted."""


class Row(NamedTuple):
    day: int  # the partition
    id: int
    amount: int
    version: int = 0
    sign: int = 1
    is_deleted: int = 0


def final(engine: str, rows: Iterable[Row]) -> Answer:
    """Return the answer for these rows, which are in the order of their parts."""
    groups: dict[int, list[Row]] = {}
    for row in rows:
        groups.setdefault(row.id, []).append(row)
    kept = (row for group in groups.values() for row in _merged(engine, group))
    return tuple(sorted((row.id, row.amount * row.sign) for row in kept))


def _merged(engine: str, rows: list[Row]) -> list[Row]:
    """Return what FINAL leaves of the rows of one key."""
    match engine:
        case "replacing":
            return rows[-1:]
        case "replacing_version" | "replacing_deleted":
            latest = max(reversed(rows), key=lambda row: row.version)
            return [] if latest.is_deleted else [latest]
        case "summing" | "aggregating":
            return [rows[0]._replace(amount=sum(row.amount for row in rows))]
        case "collapsing":
            balance = sum(row.sign for row in rows)
            if balance > 0 or (balance == 0 and rows[-1].sign > 0):
                return [row for row in rows if row.sign > 0][-1:]
            return []
        case "versioned_collapsing":
            left = Counter(rows)
            return list((left - Counter(row._replace(sign=-row.sign) for row in rows)).elements())
    return rows


def receipts(answer: Answer) -> set[int]:
    """Return the inserts that are in an answer. A later insert has a larger receipt."""
    return {key for key, _ in answer if key >= FIRST_RECEIPT}


@dataclass
class History:
    """The acknowledged inserts of one table on all shards, by receipt, in the order in which they were written."""

    engine: str
    inserts: dict[int, list[Row]] = field(default_factory=dict)
    dropped: set[int] = field(default_factory=set)
    is_decided: bool = False  # the operator has taken an alternative for this table, which may give up rows

    def answer_of(self, inserts: Iterable[int]) -> Answer:
        return final(self.engine, (row for receipt in sorted(inserts) for row in self.inserts[receipt]))
