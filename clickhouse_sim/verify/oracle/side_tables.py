"""Recognize what a program writes to other tables because of a fault: dead letters, and logs of errors or starts.

Such rows are absent from the run without faults, but they are not duplicates.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.oracle.comparison import Keys, has_copies
from clickhouse_sim.verify.oracle.retries import repeated_inserts
from clickhouse_sim.verify.report import Difference
from replica.api.commands import RowSource

_WORD = re.compile(r"[A-Za-z0-9]+")
_ESCAPE = re.compile(r"\\(?:u[0-9A-Fa-f]{4}|[nrt])")


@dataclass(frozen=True, slots=True)
class SideWrites:
    """`tables` only gained rows after a fault, and `unused` are those of them that get no insert without a fault.

    `batches` are the inserts that a fault hit and whose rows they received.
    """

    tables: tuple[str, ...] = ()
    unused: frozenset[str] = frozenset()
    batches: tuple[Attempt, ...] = ()

    @property
    def is_error_log(self) -> bool:
        return not self.batches and self.unused.issuperset(self.tables)


def side_writes(seen: Observation, clean: Observation, found: Sequence[Difference], keys: Keys) -> SideWrites:
    if not (found and (hits := seen.hits)):
        return SideWrites()
    targets = [hit.attempt for hit in hits if hit.attempt]
    names = {target.table for target in targets}
    own = seen.tables_written(targets) | clean.tables_written(each for each in clean.attempts if each.table in names)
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
    for hit in hits if candidates & used else ():
        repeated = repeated_inserts(seen, clean, hit.inserts, candidates & used)
        candidates -= used & seen.tables_written([retry for _, retry in repeated])
    writes = [each for each in later if candidates & seen.tables_written([each])]
    written = _words(text for each in writes for texts in each.distinct.values() for text in texts)
    batches = tuple(target for target in targets if written and _contain(written, target))
    return SideWrites(tuple(sorted(candidates)), frozenset(candidates - used), batches)


def is_start_log(found: Difference, seen: Observation, clean: Observation, keys: Keys) -> bool:
    """Return True if a table has additional rows only because it records each start of the program.

    Such a log gets single rows with a value that is new in every run. Its first row precedes all data, and shares no
    other value with it.
    """
    log, key = clean.tables.contents.get(found.table), keys.get(found.table)
    if not (log and key and len(key) < len(log.columns) and seen.exit.restarts and not found.missing_sample):
        return False
    entries = [attempt for attempt in clean.attempts if clean.tables_written([attempt]) == {found.table}]
    data = [attempt for attempt in clean.attempts if attempt not in entries]
    if not (data and entries[:1] == clean.attempts[:1] and all(entry.block.num_rows == 1 for entry in entries)):
        return False
    if any(attempt.is_opaque for attempt in entries):
        return False
    first = {value for name in key for value in entries[0].distinct.get(name, ())}
    is_data = any(first & values for attempt in data for values in attempt.distinct.values())
    return not is_data and found.duplicated <= seen.exit.restarts * len(entries)


def _got_new_rows(table: str, seen: Observation, clean: Observation, keys: Keys) -> bool:
    """Return True if additional inserts explain the table's extra rows, and these are no copies of expected ones."""
    wanted, actual = (each.tables.contents.get(table) for each in (clean, seen))
    if not (wanted and actual):
        return False
    if _rows_stored(table, seen) - _rows_stored(table, clean) < actual.rows.total() - wanted.rows.total():
        return False
    return not has_copies(table, clean.tables, seen.tables, keys)


def _rows_stored(table: str, seen: Observation) -> int:
    return sum(
        part.rows for each in seen.attempts for name, part in each.stored() if seen.tables.shown(name) == table
    )


def _contain(written: set[str], batch: Attempt) -> bool:
    """Look for the batch's values in any column, since a dead letter often has the row as JSON.

    Other values may be in another notation, so half of the columns suffice if one of them identifies the rows best.
    """
    columns = [each for each in batch.distinct.values() if _words(each)]
    present = [each for each in columns if _words(each) <= written]
    return bool(present) and 2 * len(present) >= len(columns) and max(map(len, present)) == max(map(len, columns))


def _words(texts: Iterable[str]) -> set[str]:
    return set(_WORD.findall(_ESCAPE.sub(" ", " ".join(texts))))
