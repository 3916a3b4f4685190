"""Recognize what a program writes to other tables because of a fault: dead letters and error logs.

Such rows are absent from the run without faults, but they are not duplicates.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from clickhouse_sim.verify.judging.retries import repeated_inserts
from clickhouse_sim.verify.report import Difference
from clickhouse_sim.verify.run.attempts import Attempt
from clickhouse_sim.verify.run.observation import Observation
from clickhouse_sim.verify.tables.comparison import Keys
from replica.api.commands import InsertStatus, RowSource

_WORD = re.compile(r"[A-Za-z0-9]+")
_ESCAPE = re.compile(r"\\(?:u[0-9A-Fa-f]{4}|[nrt])")


@dataclass(frozen=True, slots=True)
class SideWrites:
    """`tables` only gained rows after a fault, and `unused` are those of them that get no insert without a fault.

    `batch` is the insert that a fault hit, if they received its rows.
    """

    tables: tuple[str, ...] = ()
    unused: frozenset[str] = frozenset()
    batch: Attempt | None = None

    @property
    def is_error_log(self) -> bool:
        return not self.batch and self.unused.issuperset(self.tables)


def side_writes(seen: Observation, clean: Observation, found: Sequence[Difference], keys: Keys) -> SideWrites:
    if not (hits := seen.trial.faults.hits):
        return SideWrites()
    targets = [hit.attempt for hit in hits if hit.attempt]
    own = seen.tables_written(targets) | clean.tables_written(
        each for each in clean.attempts if any(each.table == target.table for target in targets)
    )
    usual = {each.shape for each in clean.history.statements}
    later = [
        each
        for each in seen.attempts[hits[0].inserts :]
        if each.options.row_source is RowSource.DATA and own.isdisjoint(seen.tables_written([each]))
        # A leftover that a usual statement filled is a staging table under a new name.
        if not (each.table in seen.leftovers.contents and seen.history.statement_of(each).shape in usual)
    ]
    candidates = seen.tables_written(later) - {each.table for each in found if each.missing_sample}
    candidates &= {each.table for each in found}
    used = clean.tables_written(clean.attempts)
    candidates -= {table for table in candidates & used if not _got_new_rows(table, seen, clean, keys)}
    for hit in hits:
        repeated = repeated_inserts(seen, clean, hit.inserts, candidates & used)
        candidates -= used & seen.tables_written([retry for _, retry in repeated])
    writes = [each for each in later if candidates & seen.tables_written([each])]
    batch = next((each for each in targets if _contain(writes, each)), None)
    return SideWrites(tuple(sorted(candidates)), frozenset(candidates - used), batch)


def _got_new_rows(table: str, seen: Observation, clean: Observation, keys: Keys) -> bool:
    """Return True if additional inserts explain the table's extra rows, and these are no copies of expected ones."""
    wanted, actual = (each.tables.contents.get(table) for each in (clean, seen))
    if not (wanted and actual):
        return False
    if _rows_stored(table, seen) - _rows_stored(table, clean) < actual.rows.total() - wanted.rows.total():
        return False
    wanted, actual = (each.projected(keys.get(table, each.columns)) for each in (wanted, actual))
    return not any(row in wanted.rows for rows in actual.copies.values() for row in rows - wanted.rows)


def _rows_stored(table: str, seen: Observation) -> int:
    parts = (part for each in seen.attempts for name, part in each.parts() if seen.tables.shown(name) == table)
    return sum(part.rows for part in parts if part.status is InsertStatus.STORED)


def _contain(writes: Sequence[Attempt], batch: Attempt) -> bool:
    """Look for the batch's values in any column, since a dead letter often has the row as JSON.

    Other values may be in another notation, so half of the columns suffice if one of them identifies the rows best.
    """
    if not writes:
        return False
    written = _words(text for each in writes for texts in each.distinct.values() for text in texts)
    columns = [each for each in batch.distinct.values() if _words(each)]
    present = [each for each in columns if _words(each) <= written]
    return bool(present) and 2 * len(present) >= len(columns) and max(map(len, present)) == max(map(len, columns))


def _words(texts: Iterable[str]) -> set[str]:
    return set(_WORD.findall(_ESCAPE.sub(" ", " ".join(texts))))
