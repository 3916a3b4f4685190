"""Recognize what a program writes to other tables because of a fault: dead letters and error logs.

Such rows are absent from the run without faults, but they are not duplicates.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from clickhouse_sim.verify.attempts import Attempt
from clickhouse_sim.verify.observation import Observation
from clickhouse_sim.verify.report import Difference
from clickhouse_sim.verify.retries import repeated_inserts
from replica.api.commands import RowSource

_WORD = re.compile(r"[A-Za-z0-9]+")
_ESCAPE = re.compile(r"\\(?:u[0-9A-Fa-f]{4}|[nrt])")


@dataclass(frozen=True, slots=True)
class SideWrites:
    """`tables` only gained rows after the fault, and `unused` are those of them that get no insert without a fault.

    With `has_batch`, they received the rows of the insert that the fault hit.
    """

    tables: tuple[str, ...] = ()
    unused: frozenset[str] = frozenset()
    has_batch: bool = False

    @property
    def is_error_log(self) -> bool:
        return not self.has_batch and self.unused.issuperset(self.tables)


def side_writes(seen: Observation, clean: Observation, found: Sequence[Difference]) -> SideWrites:
    if (target := seen.trial.target) is None:
        return SideWrites()
    own = seen.tables_written([target]) | clean.tables_written(
        each for each in clean.trial.attempts if each.table == target.table
    )
    later = [
        each
        for each in seen.trial.attempts[target.number :]
        if each.options.row_source is RowSource.DATA and own.isdisjoint(seen.tables_written([each]))
    ]
    candidates = seen.tables_written(later) - {each.table for each in found if each.missing_sample}
    candidates &= {each.table for each in found}
    used = clean.tables_written(clean.trial.attempts)
    candidates -= used & seen.tables_written(retry for _, retry in repeated_inserts(seen, clean, candidates & used))
    writes = [each for each in later if candidates & seen.tables_written([each])]
    return SideWrites(tuple(sorted(candidates)), frozenset(candidates - used), _contain(writes, target))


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
