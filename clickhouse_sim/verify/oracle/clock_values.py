"""Find values that come from the current date, hour or minute.

A run cannot wait for such a value to change, and cannot know whether a retry would compute it again. The result is
therefore a note and an assumption. It is a gap where the server may compute a partition from the clock, because it
would do that again.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterator
from datetime import UTC, datetime

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.report import Cause

_DAY = 86400
_ZONE_OFFSET = 14 * 3600  # the largest distance from UTC
_TIME_OF_DAY = r"(?:[T _/-]?\d\d(?:[:-]?\d\d(?:[:-]?(?P<seconds>\d\d(?:\.\d+)?))?)?)?"
_NUMBER = re.compile(r"(?<![\d.])(\d{5,19})(\.\d+)?(?!\d)")
_CLOCK_FUNCTION = re.compile(
    r"\b(now(?:InBlock)?(?:64)?|today|yesterday|curdate|current_date|(?:current_|local|UTC_?)timestamp)\b"
    r"(\([^()]*\))?",  # some need no parentheses
    re.IGNORECASE,
)
_COARSE_UNITS = (60, 3600, _DAY)
_FRACTIONS = (1, 10**3, 10**6, 10**9)
_ONCE = "Compute it once for each batch"
_NOT_TESTED = "seems to come from the current date or time. A retry in a later minute, hour or day was not tested:"

_Values = dict[tuple[str, str], set[str]]  # by table and column


class Clock:
    """Recognizes the dates and times that are today or yesterday, in any zone, between two Unix times."""

    def __init__(self, start: float, end: float) -> None:
        days = range(int(start - _ZONE_OFFSET) // _DAY - 1, int(end + _ZONE_OFFSET) // _DAY + 1)
        self._seconds = range(days.start * _DAY, days.stop * _DAY)
        dates = "|".join(
            datetime.fromtimestamp(day * _DAY, UTC).strftime(layout)
            for day in days
            for layout in ("%Y[-/._]?%m[-/._]?%d", "%d[-/.]%m[-/.]%Y", "%m[-/.]%d[-/.]%Y")
        )
        self._date = re.compile(rf"(?<!\d)(?:{dates}){_TIME_OF_DAY}(?!\d)")

    def is_coarse(self, values: Collection[str]) -> bool:
        """Return True for a column of current times without seconds. Single ids and event times match by chance."""
        seconds = [float(each["seconds"] or 0) for each in self._date.finditer("\n".join(values))]
        if seconds:
            return 2 * seconds.count(0) >= len(seconds)
        return self._all_have_a_number(values, step=60)

    def is_current(self, values: Collection[str]) -> bool:
        """Return True for a column of current times, with or without seconds."""
        return any(map(self._date.search, values)) or self._all_have_a_number(values, step=0)

    def _all_have_a_number(self, values: Collection[str], step: int) -> bool:
        given = [each for each in values if each not in ("", "0", r"\N")]
        return bool(given) and all(
            any(self._is_time(int(whole), float(rest or 0), step) for whole, rest in _NUMBER.findall(each))
            for each in given
        )

    def _is_time(self, number: int, fraction: float, step: int) -> bool:
        """Accept Unix time in any unit from days to nanoseconds. With `step`, it must be a multiple of that."""
        return any(number * unit in self._seconds for unit in _COARSE_UNITS) or any(
            number // unit in self._seconds and not (step and (fraction or number % (step * unit)))
            for unit in _FRACTIONS
        )


def clock_partitions(clean: Observation, clock: Clock) -> Iterator[Cause]:
    stored = _partition_values(clean)
    relevant = clean.tables.contents.keys() | clean.staging_tables()
    for table in sorted(clean.tables_written(clean.attempts) & relevant):
        causes = [*_clock_defaults(clean, clock, table, stored), *_unsent_times(clean, clock, table, stored)]
        yield from causes[:1]


def _clock_defaults(clean: Observation, clock: Clock, table: str, stored: _Values) -> Iterator[Cause]:
    """A default also applies to a column that the INSERT lists, in a row that omits it or has NULL there."""
    defaults = clean.tables.partition_columns.get(table, {})
    for column, default in defaults.items():
        if not any(arguments or name not in defaults for name, arguments in _CLOCK_FUNCTION.findall(default)):
            continue
        remedy = f"{_ONCE} in the program, send it in every row, and remove the default."
        times = stored.get((table, column)) or _inserted(clean, table, column)
        # Old values prove that the default was not used, unless it derives another value from the time.
        if times and _CLOCK_FUNCTION.fullmatch(default):
            if not clock.is_current(times):
                continue
            remedy += " To keep the default, verify with times that are at least three days old."
        yield _gap(f"`{column}` of {table} as {default}", remedy)


def _unsent_times(clean: Observation, clock: Clock, table: str, stored: _Values) -> Iterator[Cause]:
    """A current time that no insert contains comes from a view or from a table on the way."""
    for column in clean.tables.partition_columns.get(table, ()):
        times = stored.get((table, column))
        if not (times and all(clock.is_current([value]) for value in times)):
            continue
        inserts = (attempt for attempt in clean.attempts if table in clean.tables_written([attempt]))
        if not any(insert.is_opaque or any(map(clock.is_current, insert.distinct.values())) for insert in inserts):
            remedy = (
                f"Replace now() or the like in that view or default with a column of the input. {_ONCE} in the "
                "program. If the view only parses a time from the input, accept this gap."
            )
            yield _gap(f"`{column}` of {table} from the clock in a view or another table's default", remedy)


def _gap(value: str, remedy: str) -> Cause:
    why = (
        f"The server may compute {value}, and the partition from it. A retry in the next partition's period is then "
        "stored again, even with a token. No run can wait that long."
    )
    return Cause("clock-partition", why, remedy)


def clock_notes(first: Observation, again: Observation, clock: Clock, *, hashes_defaults: bool) -> Iterator[str]:
    """Take two runs without faults. With `hashes_defaults`, block ids cover the columns that the server computes."""
    one, other = _partition_values(first), _partition_values(again)
    partitions = [
        place
        for place, values in one.items()
        if clock.is_coarse(values) or (values != other.get(place) and clock.is_current(values))
    ]
    for table, column in partitions:
        yield (
            f"`{column}` of {table} {_NOT_TESTED} a new value can select another partition, where even a token does "
            f"not deduplicate it. {_ONCE} in the program, or partition by a column of the input."
        )
    one, other = _hashed_values(first, hashes_defaults), _hashed_values(again, hashes_defaults)
    for (table, column), values in one.items():
        # A precise time has no seconds once a minute, but not in both runs.
        if (table, column) in partitions or not all(map(clock.is_coarse, (values, other.get((table, column), ())))):
            continue
        if column:
            yield (
                f"`{column}` of {table} {_NOT_TESTED} with a new value, it has another block id. {_ONCE} in the "
                "program, or set insert_deduplication_token."
            )
        else:
            yield (
                f"The insert_deduplication_token for {table} {_NOT_TESTED} with a new token, it is stored again. "
                f"{_ONCE}, or build it from the input alone."
            )


def _partition_values(seen: Observation) -> _Values:
    return {
        (table, column): contents.distinct(column)
        for table, contents in seen.tables.contents.items()
        for column in seen.tables.partition_columns.get(table, ())
        if column in contents.columns
    }


def _inserted(seen: Observation, table: str, column: str) -> set[str]:
    """Return the values of a column in the inserts into a table, or none if an insert lacks them."""
    inserts = (attempt for attempt in seen.attempts if seen.tables.shown(attempt.table) == table)
    values = [attempt.distinct.get(column, set()) for attempt in inserts if attempt.block.num_rows]
    return set().union(*values) if all(values) else set()


def _hashed_values(seen: Observation, hashes_defaults: bool) -> _Values:
    """Return the values that block ids are computed from. Tokens have an empty column name."""
    values: _Values = defaultdict(set)
    without_token = set()
    for attempt in seen.attempts:
        table = seen.tables.shown(attempt.table)
        if attempt.token:
            values[table, ""].add(attempt.token)
            continue
        without_token.add(table)
        for column, texts in attempt.distinct.items():
            values[table, column] |= texts
    for table, contents in seen.tables.contents.items():
        for column in contents.columns if hashes_defaults and table in without_token else ():
            values[table, column] |= contents.distinct(column)
    return values
