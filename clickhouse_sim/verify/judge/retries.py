"""Distinguish the retry of an insert from the next batch. The retry may have other values or other rows."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Set

from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Observation
from replica.api.fault_points import Point

_CANDIDATES = 50


def retry_of(original: Attempt, seen: Observation, clean: Observation) -> Attempt | None:
    """Return the later insert that is most like the original, except for batches that follow it without a fault."""
    later = [each for each in seen.attempts[original.number :] if each.table == original.table][:_CANDIDATES]
    later = [each for each in later if each.times_at(Point.AFTER_COMMIT) or not each.error] or later
    usual = [each for each in clean.attempts[original.number :] if each.table == original.table][:_CANDIDATES]
    candidates = (each for each in later if each.has_rows_of(original) or not any(map(each.has_rows_of, usual)))
    return max(candidates, key=lambda each: _similarity(original, each, original.values), default=None)


def was_stored_by_retry(original: Attempt, seen: Observation, clean: Observation) -> bool:
    """Return True if a repetition of the insert was acknowledged."""
    later = [each for each in seen.attempts[original.number :] if each.table == original.table][:_CANDIDATES]
    return any(not each.error and _repeats(original, each, clean) for each in later)


def repeated_inserts(
    seen: Observation, clean: Observation, position: int, tables: Set[str]
) -> Iterator[tuple[Attempt, Attempt]]:
    """Yield each insert up to `position` that was sent again, with its repetition, if it wrote to one of the tables.

    A program may repeat more than the failed insert, such as all inserts of a step, or everything after a restart.
    """
    for original in seen.attempts[max(0, position - _CANDIDATES) : position]:
        if tables.isdisjoint(seen.tables_written([original])):
            continue
        retry = retry_of(original, seen, clean)
        if retry and retry.number > position and _repeats(original, retry, clean):
            yield original, retry


def _repeats(original: Attempt, retry: Attempt, clean: Observation) -> bool:
    """Return True if the two have more in common than the original has with the table's other batches.

    They must also share values in half of the columns, since there may be no other batch to compare with.
    """
    if retry.has_rows_of(original):
        return True
    first = _counterpart(original, clean)
    # A column that differs between runs, such as a load time, can be equal in consecutive batches.
    columns = [
        name for name, values in original.values.items() if all(each.values.get(name) == values for each in first)
    ]
    shared = [
        bool(original.distinct[name] & retry.distinct.get(name, set())) for name in columns if original.distinct[name]
    ]
    others = [each for each in clean.attempts if each.table == original.table and each not in first]
    usual = max((_similarity(original, each, columns) for each in others[:_CANDIDATES]), default=0)
    return any(shared) and 2 * sum(shared) >= len(shared) and _similarity(original, retry, columns) > usual


def _counterpart(original: Attempt, clean: Observation) -> list[Attempt]:
    """Return the same batch in the run without faults, if any. Threads and retries can change its number."""
    batches = [usual for usual in clean.attempts if usual.table == original.table]
    nearest = sorted(batches, key=lambda usual: abs(usual.number - original.number))[:_CANDIDATES]
    return sorted(nearest, key=lambda usual: -_similarity(original, usual, original.values))[:1]


def _similarity(one: Attempt, other: Attempt, columns: Iterable[str]) -> int:
    """Count shared distinct values, which gives identifying columns the most weight."""
    return sum(len(set(one.values[name]) & set(other.values.get(name, ()))) for name in columns)
