"""Choose the columns to compare in a table that has a `--key`, or whose rows differ between runs.

A merging engine keeps one row for each key, so lost and duplicated rows show only in its other columns.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.tables import Contents, Tables
from clickhouse_sim.verify.judge.retries import was_stored_by_retry
from clickhouse_sim.verify.judge.tables.comparison import GeneratedId, Keys, differences, varying_columns
from replica.api.commands import Mutate

DEFAULT_VALUE = re.compile(r"(?:1970-01-01)?[0 .:-]*|false|\\N|\[\]|\{\}")


def automatic_keys(given: Keys, first: Tables, second: Tables) -> tuple[Keys, list[str]]:
    """Return keys for the tables outside `given` whose rows differ between two runs without faults, and notes.

    A key leaves out the columns that differ. The others must identify each row, or a duplicate could hide a loss.
    They may do so with the help of a generated id, such as that of a load or a parent row, if it refers to rows that
    are already identified. A table that does not qualify gets no key.
    """
    varying = _varying_by_table(given, first, second)
    rests = {
        table: tuple(name for name in first.contents[table].columns if name not in columns)
        for table, columns in varying.items()
    }
    unequal = {difference.table for difference in differences(first, second, rests)}
    obstacles = {
        table: _obstacle(first.contents[table], second.contents[table], rest)
        for table, rest in rests.items()
        if table not in unequal
    }
    keys = {table: rests[table] for table, obstacle in obstacles.items() if not obstacle}
    while found := _with_ids({t: rests[t] for t in obstacles if t not in keys}, {*given, *keys}, first, second):
        keys |= found
    refusals = [
        f"{table} differs between runs in {_listed(varying[table])}, which cannot be left out: {obstacle}."
        for table, obstacle in obstacles.items()
        if table not in keys
    ]
    return keys, [*_left_out({table: varying[table] for table in keys}), *refusals]


def _varying_by_table(given: Keys, first: Tables, second: Tables) -> dict[str, list[str]]:
    """Return the columns that differ between the runs, for each table that has some and has no given key."""
    varying = {}
    for table, contents in first.contents.items():
        if table in given or table not in second.contents or contents.columns != second.contents[table].columns:
            continue
        if columns := varying_columns(table, first, second):
            varying[table] = columns
    return varying


def _left_out(varying: Mapping[str, list[str]]) -> Iterator[str]:
    tables = defaultdict(list)
    for table, columns in varying.items():
        tables[_listed(columns)].append(table)
    if places := "; ".join(f"{columns} of {', '.join(names)}" for columns, names in tables.items()):
        yield f"These columns differ between runs without faults, so their values were not compared: {places}."


def _obstacle(one: Contents, other: Contents, key: tuple[str, ...]) -> str:
    """Return why a comparison of these columns could miss a lost or duplicated row, or an empty string."""
    if any(name and name not in key for name in (*one.roles.totals, one.roles.sign)):
        return "a lost or duplicated row may change only that total"
    for each in (one.projected(key), other.projected(key)):
        # A lost update leaves an older version, so versions must differ too. Totals already account for theirs.
        rows = (each.unmerged if each.unmerged and not each.roles.sums else each).rows
        if rows.total() > len(rows) or all(DEFAULT_VALUE.fullmatch(value) for row in rows for value in row):
            return "the other columns do not identify its rows"
    return ""


def _with_ids(rests: Keys, identified: set[str], first: Tables, second: Tables) -> dict[str, tuple[str, ...]]:
    """Return the keys that become sufficient with a column that refers to one of the identified tables."""
    keys = {}
    for table, rest in rests.items():
        one, other = first.contents[table], second.contents[table]
        if one.unmerged:
            continue
        for column in one.columns:
            if (
                one.distinct(column).isdisjoint(other.distinct(column))
                and not _obstacle(one, other, (*rest, column))
                and all(_refers_to(identified, run, table, column) for run in (first, second))
            ):
                keys[table] = tuple(
                    GeneratedId(name) if name == column else name for name in one.columns if name in (*rest, column)
                )
                break
    return keys


def _refers_to(identified: set[str], run: Tables, table: str, column: str) -> bool:
    """Return True if the column has values of one of the `identified` tables.

    A table that only lists ids may name rows that have been deleted, so the column's name suffices there.
    """
    own, others = run.contents[table], [run.contents[name] for name in identified & run.contents.keys()]
    if own.columns == (column,) and any(column in each.columns for each in others):
        return True
    values = own.distinct(column)
    return any(not values.isdisjoint(row) for each in others for row in each.rows)


def _listed(columns: list[str]) -> str:
    return ", ".join(f"`{name}`" for name in columns)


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
    if not keys or _may_be_damaged(seen, clean):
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


def _may_be_damaged(seen: Observation, clean: Observation) -> bool:
    """Return True if a new value may be the fault's damage, and not the number of an attempt."""
    history = seen.history
    last_insert = max((attempt.statement for attempt in seen.attempts), default=0)
    if history.may_be_stale() or any(s.reads or s.local_reads for s in history.statements[:last_insert]):
        return True  # the value may be computed from what the program read
    for hit in seen.hits:
        if any(isinstance(command, Mutate) for command in hit.statement.commands):
            return True
        if hit.attempt and (hit.attempt.error or hit.attempt.flush_error):
            if not was_stored_by_retry(hit.attempt, seen, clean):
                return True
        elif hit.statement.error and all(again.error for again in history.repetitions(hit.statement)):
            return True
    return False


def _has_new_value(wanted: Contents, found: Contents, key: tuple[str, ...], column: str) -> bool:
    return bool(found.projected((*key, column)).rows.keys() - wanted.projected((*key, column)).rows.keys())


def _sent(seen: Observation, column: str) -> set[str]:
    return {value for each in seen.attempts for value in each.values.get(column, ())}
