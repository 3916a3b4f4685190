"""Recognize what a program writes to other tables because of a fault: dead letters, and logs of errors or starts.

Such rows are absent from the run without faults, but they are not duplicates.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.judge.retries import repeated_inserts
from clickhouse_sim.verify.judge.tables.comparison import Keys, has_copies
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
    """Return the tables among `found` that differ only because the program wrote to them after a fault.

    Suppose that an insert into `events` fails, and the program then inserts into `errors`, which is otherwise unused.
    If that row has only a message, `errors` is an error log. If it has the values of the failed insert, that insert
    is among the `batches`: it became a dead letter.
    """
    if not (found and seen.hits):
        return SideWrites()
    targets = [hit.attempt for hit in seen.hits if hit.attempt]
    inserts = _inserts_elsewhere(seen, clean, targets)
    differing = {difference.table for difference in found}
    lacking_rows = {difference.table for difference in found if difference.missing_sample}
    grown = (seen.tables_written(inserts) & differing) - lacking_rows
    used = clean.tables_written(clean.attempts)
    unused = grown - used
    tables = unused | _without_duplicates(grown & used, seen, clean, keys)
    writes = [insert for insert in inserts if tables & seen.tables_written([insert])]
    return SideWrites(tuple(sorted(tables)), frozenset(unused), _quoted_batches(targets, writes))


def _inserts_elsewhere(seen: Observation, clean: Observation, targets: Sequence[Attempt]) -> list[Attempt]:
    """Return the inserts of data after the first fault that reach none of the tables that the `targets` feed."""
    names = {target.table for target in targets}
    usual_inserts = [usual for usual in clean.attempts if usual.table in names]
    fed = seen.tables_written(targets) | clean.tables_written(usual_inserts)
    usual_shapes = {statement.shape for statement in clean.history.statements}
    inserts = []
    for attempt in seen.attempts[seen.hits[0].inserts :]:
        if attempt.options.row_source is not RowSource.DATA or fed & seen.tables_written([attempt]):
            continue
        if attempt.table in seen.leftovers.contents and seen.history.statement_of(attempt).shape in usual_shapes:
            continue  # a leftover that a usual statement filled is a staging table under a new name
        inserts.append(attempt)
    return inserts


def _without_duplicates(tables: set[str], seen: Observation, clean: Observation, keys: Keys) -> set[str]:
    """Return those of these regularly used tables whose extra rows are new, and come from no repeated insert."""
    tables = {table for table in tables if _got_new_rows(table, seen, clean, keys)}
    if not tables:
        return tables
    for hit in seen.hits:
        retries = [retry for _, retry in repeated_inserts(seen, clean, hit.inserts, tables)]
        tables -= seen.tables_written(retries)
    return tables


def _quoted_batches(batches: Sequence[Attempt], writes: Sequence[Attempt]) -> tuple[Attempt, ...]:
    """Return the batches whose values occur in the rows of the writes."""
    written = _words(text for write in writes for texts in write.distinct.values() for text in texts)
    if not written:
        return ()
    return tuple(batch for batch in batches if _contain(written, batch))


def is_start_log(found: Difference, seen: Observation, clean: Observation, keys: Keys) -> bool:
    """Return True if a table has additional rows only because it records each start of the program.

    Such a log gets single rows with a value that is new in every run. Its first row precedes all data, and shares no
    other value with it.
    """
    if not seen.exit.restarts or found.missing_sample:
        return False
    log, key = clean.tables.contents.get(found.table), keys.get(found.table)
    if not (log and key and len(key) < len(log.columns)):  # a column that varies between runs is not in the key
        return False
    entries = [attempt for attempt in clean.attempts if clean.tables_written([attempt]) == {found.table}]
    return _begins_with_log(clean, entries, key) and found.duplicated <= seen.exit.restarts * len(entries)


def _begins_with_log(clean: Observation, entries: Sequence[Attempt], key: Sequence[str]) -> bool:
    """Return True if the entries are single rows, and the first one precedes the data and is no part of it."""
    data = [attempt for attempt in clean.attempts if attempt not in entries]
    if not data or clean.attempts[0] not in entries:
        return False
    if any(entry.block.num_rows != 1 or entry.is_opaque for entry in entries):
        return False
    first_values = {value for name in key for value in entries[0].distinct.get(name, ())}
    return not any(first_values & values for attempt in data for values in attempt.distinct.values())


def _got_new_rows(table: str, seen: Observation, clean: Observation, keys: Keys) -> bool:
    """Return True if additional inserts explain the table's extra rows, and these are no copies of expected ones."""
    wanted, actual = clean.tables.contents.get(table), seen.tables.contents.get(table)
    if not (wanted and actual):
        return False
    if _rows_stored(table, seen) - _rows_stored(table, clean) < actual.rows.total() - wanted.rows.total():
        return False
    return not has_copies(table, clean.tables, seen.tables, keys)


def _rows_stored(table: str, seen: Observation) -> int:
    return sum(
        part.rows for attempt in seen.attempts for name, part in attempt.stored() if seen.tables.shown(name) == table
    )


def _contain(written: set[str], batch: Attempt) -> bool:
    """Look for the batch's values in any column, since a dead letter often has the row as JSON.

    Other values may be in another notation, so half of the columns suffice if one of them identifies the rows best.
    """
    columns = [values for values in batch.distinct.values() if _words(values)]
    present = [values for values in columns if _words(values) <= written]
    return bool(present) and 2 * len(present) >= len(columns) and max(map(len, present)) == max(map(len, columns))


def _words(texts: Iterable[str]) -> set[str]:
    return set(_WORD.findall(_ESCAPE.sub(" ", " ".join(texts))))
