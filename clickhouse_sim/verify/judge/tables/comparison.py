"""Compare the tables of a run with those of the run without faults."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import replace
from decimal import Decimal
from itertools import islice

from clickhouse_sim.verify.history.tables import Contents, Rows, Tables
from clickhouse_sim.verify.judge.tables.table_choice import stored_table
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.report import Difference
from replica.protocol.quoting import abbreviated, did_you_mean

Keys = Mapping[str, tuple[str, ...]]

SAMPLE_ROWS = 3
_NUMBER = re.compile(r"\d+(?:\.\d+)?")


class GeneratedId(str):
    """A column of a key whose values are new in every run. Only which rows share a value is compared."""


def resolved_keys(keys: Keys, tables: Tables) -> dict[str, tuple[str, ...]]:
    """Return the keys by full table name. The database may be omitted if the name is unique. Raises BadOptions."""
    resolved = {}
    for given, columns in keys.items():
        table = stored_table("--key", given, tables)
        known = tables.contents[table].columns
        for column in columns:
            if column not in known:
                raise BadOptions(f"--key {given}: there is no column {column!r}.{did_you_mean(column, known)}")
        resolved[table] = columns
    return resolved


def varying_columns(table: str, first: Tables, second: Tables, key: tuple[str, ...] = ()) -> list[str]:
    """Return the columns whose values, for any value of the key, differ between two runs."""
    if table not in first.contents or table not in second.contents:
        return []
    one, other = first.contents[table], second.contents[table]
    kept = (*key, one.roles.sign)
    return [
        name
        for name in one.columns
        if any(_compare(table, one.projected((*kept, name)), other.projected((*kept, name))))
    ]


def unchecked_totals(expected: Tables, found: Tables, keys: Keys) -> Iterator[tuple[str, str]]:
    """Yield the table and name of each total that is not compared, and that was computed from other rows."""
    for table, key in keys.items():
        wanted, actual = expected.contents[table].unmerged, found.contents.get(table)
        if not (wanted and wanted.roles.totals and actual and actual.unmerged):
            continue
        counters = wanted.projected(tuple(name for name in wanted.roles.counters if name in key))
        is_counted = all(set(row) - {"0", r"\N"} for row in counters.rows)
        if not is_counted and wanted.projected(key).rows != actual.unmerged.projected(key).rows:
            yield from ((table, name) for name in wanted.roles.totals if name not in key)


def differences(expected: Tables, found: Tables, keys: Keys) -> Iterator[Difference]:
    """Yield one difference for each table and group of replicas with equal rows. A missing table counts as empty."""
    for table, either in {**found.contents, **expected.contents}.items():
        wanted, actual = (
            each.contents.get(table, replace(either, copies={"": Counter()}, unmerged=None))
            for each in (expected, found)
        )
        if table in keys:
            wanted, actual = wanted.projected(keys[table]), actual.projected(keys[table])
            for column in keys[table]:
                if isinstance(column, GeneratedId) and wanted.columns == actual.columns:
                    actual = _with_ids_of(wanted, actual, column)
        yield from _compare(table, wanted, actual)


def has_copies(table: str, expected: Tables, actual: Tables, keys: Keys) -> bool:
    """Return True if an expected row is there too often. In a table of totals, any row may be."""
    wanted, held = expected.contents.get(table), actual.contents.get(table)
    if not (wanted and held):
        return False
    if wanted.roles.sums or wanted.roles.sign:
        return True
    wanted, held = (contents.projected(keys.get(table, wanted.columns)) for contents in (wanted, held))
    return any(row in wanted.rows for rows in held.copies.values() for row in rows - wanted.rows)


def diverged(tables: Tables, keys: Keys) -> Iterator[Difference]:
    """Yield the differences between the first replica of each table and the others."""
    return differences(tables, tables, {table: tuple(map(str, key)) for table, key in keys.items()})


def _with_ids_of(wanted: Contents, actual: Contents, column: str) -> Contents:
    """Among rows that are otherwise equal, replace each generated id with one of the expected ids."""
    place = wanted.columns.index(column)

    def renamed(rows: Rows) -> Rows:
        unused = defaultdict(list)
        for row in reversed(wanted.rows):
            unused[row[:place] + row[place + 1 :]].append(row)
        result: Rows = Counter()
        for row, count in rows.items():
            equal = unused[row[:place] + row[place + 1 :]]
            result[equal.pop() if equal else row] += count
        return result

    return replace(actual, copies={replica: renamed(rows) for replica, rows in actual.copies.items()})


def _compare(table: str, wanted: Contents, actual: Contents) -> Iterator[Difference]:
    if wanted.roles.sign and wanted.unmerged and actual.unmerged and wanted.columns == actual.columns:
        sign = wanted.columns.index(wanted.roles.sign)
        balance = _balance(wanted.unmerged.rows, sign)
        if any(_balance(rows, sign) != balance for rows in actual.unmerged.copies.values()):
            wanted, actual = wanted.unmerged, actual.unmerged
    wrong = {replica: rows for replica, rows in actual.copies.items() if rows != wanted.rows}
    while wrong:
        rows = next(iter(wrong.values()))
        replicas = tuple(name for name, each in wrong.items() if name and each == rows)
        yield _difference(table, replicas, wanted, _without_cancelled(wanted, rows))
        wrong = {name: each for name, each in wrong.items() if each != rows}


def _without_cancelled(wanted: Contents, rows: Rows) -> Rows:
    """Remove each unexpected row with the sign -1, and the row that it cancels, so that this one counts as lost."""
    if wanted.roles.sign not in wanted.columns:
        return rows
    sign = wanted.columns.index(wanted.roles.sign)
    key = [place for place, name in enumerate(wanted.columns) if name in wanted.roles.key]
    states = defaultdict(list)
    for row in rows.elements():
        if row[sign] == "1":
            states[tuple(row[place] for place in key)].append(row)
    remaining = rows.copy()
    for row in rows.elements():
        if row[sign] == "-1" and row not in wanted.rows and (same := states[tuple(row[place] for place in key)]):
            remaining.subtract((row, same.pop()))
    return rows if remaining == wanted.rows else +remaining


def _balance(rows: Rows, sign: int) -> Rows:
    """Add up the signs of otherwise equal rows, as queries such as sum(sign * x) do."""
    balance: Rows = Counter()
    for row, count in rows.items():
        balance[row[:sign] + row[sign + 1 :]] += count * int(row[sign])
    return balance


def _difference(table: str, replicas: tuple[str, ...], wanted: Contents, rows: Rows) -> Difference:
    missing, extra = wanted.rows - rows, rows - wanted.rows
    # A row that the clean run lacks is paired with a missing one, as the same row with other values.
    changed = min(missing.total(), sum(count for row, count in extra.items() if row not in wanted.rows))
    lost, duplicated = missing.total() - changed, extra.total() - changed
    if wanted.roles.sums and changed and (growth := _magnitude(extra) - _magnitude(missing)):
        # A total that is too small has lost rows, and one that is too large has duplicates.
        if growth < 0:
            lost += changed
        else:
            duplicated += changed
        changed = 0
    counts = (wanted.rows.total(), rows.total(), lost, duplicated, changed)
    return Difference(table, replicas, wanted.columns, *counts, _sample(missing), _sample(extra))


def _magnitude(rows: Rows) -> Decimal:
    """Add up all numbers, ignoring signs. Between rows with equal keys, only the totals remain."""
    return sum((Decimal(number) for row in rows.elements() for number in _NUMBER.findall(" ".join(row))), Decimal())


def _sample(rows: Rows) -> tuple[str, ...]:
    return tuple(abbreviated("\t".join(row)) for row in islice(rows, SAMPLE_ROWS))
