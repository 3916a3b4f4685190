"""Choose the columns to compare in a table that has a `--key`.

A merging engine keeps one row for each key, so lost and duplicated rows show only in its other columns.
"""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.causes import cause_of_loss
from clickhouse_sim.verify.comparison import Keys, varying_columns
from clickhouse_sim.verify.contents import Contents, Tables
from clickhouse_sim.verify.observation import Observation


def with_repeatable_columns(keys: Keys, first: Tables, second: Tables) -> Keys:
    """Add to the key of each merging table the columns that are equal in two runs without faults."""
    extended = dict(keys)
    for table, key in keys.items():
        if (contents := first.contents[table]).unmerged:
            varying = varying_columns(table, first, second, key)
            kept = (*key, contents.roles.sign)
            extended[table] = tuple(name for name in contents.columns if name in kept or name not in varying)
    return extended


def attempt_columns(keys: Keys, compared: Keys, clean: Observation, seen: Observation) -> Iterator[tuple[str, str]]:
    """Yield the table and name of each column that only seemed repeatable, such as an attempt number or the date.

    It has a value that the clean run never wrote. A lost or reordered update leaves an older value instead.
    """
    if not keys or _may_have_lost_rows(clean, seen):
        return
    for table, key in keys.items():
        wanted, found = clean.tables.contents[table], seen.tables.contents.get(table)
        if not (wanted.unmerged and found and found.unmerged) or wanted.roles.sums:
            continue
        if wanted.unmerged.projected(key).rows - found.unmerged.projected(key).rows:
            continue
        for name in compared[table]:
            if name not in (*key, wanted.roles.sign) and _has_new_value(wanted.unmerged, found.unmerged, key, name):
                sent = _sent(seen, name)
                if not sent or sent - _sent(clean, name):  # OPTIMIZE may have removed the older values
                    yield table, name


def _may_have_lost_rows(clean: Observation, seen: Observation) -> bool:
    injection, target = seen.trial.injection, seen.trial.target
    if injection is None or target is None or injection.fault.effect is Effect.DELAY:
        return False
    return cause_of_loss(seen, clean, target, injection.fault.effect) is not None


def _has_new_value(wanted: Contents, found: Contents, key: tuple[str, ...], column: str) -> bool:
    return bool(found.projected((*key, column)).rows.keys() - wanted.projected((*key, column)).rows.keys())


def _sent(seen: Observation, column: str) -> set[str]:
    return {value for each in seen.trial.attempts for value in each.values.get(column, ())}
