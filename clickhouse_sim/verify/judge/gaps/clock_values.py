"""Find the values from the clock on which deduplication depends.

A run can wait for the next second, but not for the next minute, hour or day. A token with the current minute
therefore survives every fault here, and fails in production. Such a value is a gap, unless the program's input has
it. A copy in CHSIM_STATE_DIR proves nothing, since it may be a line of a log. A hash of the time is not found.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime

from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.scope import CLOCK_FUNCTION
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.report import Cause

_DAY = 86400
_ZONE_OFFSET = 14 * 3600  # the largest distance from UTC
_DATE_LAYOUTS = ("%Y[-/._]?%m[-/._]?%d", "%d[-/.]%m[-/.]%Y", "%m[-/.]%d[-/.]%Y")
_TIME_OF_DAY = r"(?:[T _/-]?(?P<hour>\d\d)(?:[:-]?(?P<minute>\d\d)(?:[:-]?(?P<seconds>\d\d(?:\.\d+)?))?)?)?"
_PERIOD_LAYOUTS = ("%Y[-/_]?%m", "%G-?W%V", "%H:%M")  # too short to be told from data, so only ids are searched
_NUMBER = re.compile(r"(?<![\d.])(\d{5,19})(\.\d+)?(?!\d)")
_COARSE_UNITS = (10, 30, 60, 300, 600, 900, 1800, 3600, _DAY)
_FRACTIONS = (1, 10**3, 10**6, 10**9)
_SHORTEST_ID_PERIOD = 10  # seconds
_KEEP = "save it before the insert, use the saved value after a restart, and accept this gap"
_IF_INPUT = "If it comes from the input, verify with input that is at least three days old."

_Values = dict[tuple[str, str], set[str]]  # by table and column


class Clock:
    """Recognizes the dates and times that are today or yesterday, in any zone, between two Unix times."""

    def __init__(self, start: float, end: float) -> None:
        days = range(int(start - _ZONE_OFFSET) // _DAY - 1, int(end + _ZONE_OFFSET) // _DAY + 1)
        self._seconds = range(days.start * _DAY, days.stop * _DAY)
        self._days = {f"day{day}": datetime.fromtimestamp(day * _DAY, UTC) for day in days}
        dates = "|".join(
            f"(?P<{name}>{'|'.join(map(day.strftime, _DATE_LAYOUTS))})" for name, day in self._days.items()
        )
        self._date = re.compile(rf"(?<!\d)(?:{dates}){_TIME_OF_DAY}(?!\d)")
        periods = {
            datetime.fromtimestamp(second, zone).strftime(layout)
            for second in (*range(int(start), int(end), 60), end)
            for zone in (UTC, None)
            for layout in _PERIOD_LAYOUTS
        }
        self._period = re.compile(rf"(?<![\d:])(?:{'|'.join(periods)})(?![-/_:]\d\d(?!\d)|\d)")

    def is_coarse(self, values: Collection[str], step: int = 60) -> bool:
        """Return True for a column of current times that are multiples of `step` seconds.

        Single ids and event times match by chance.
        """
        seconds = [float(each["seconds"] or 0) % step for each in self._date.finditer("\n".join(values))]
        if seconds:
            return 2 * seconds.count(0) >= len(seconds)
        return self._all_have_a_number(values, step)

    def names_period(self, ids: Collection[str]) -> bool:
        """Return True for tokens or query ids that name the current period, from ten seconds to a month."""
        return self.is_coarse(ids, _SHORTEST_ID_PERIOD) or (bool(ids) and all(map(self._period.search, ids)))

    def is_current(self, values: Collection[str]) -> bool:
        """Return True for a column of current times, with or without seconds."""
        return any(map(self._date.search, values)) or self._all_have_a_number(values, step=0)

    def times_in(self, texts: Iterable[str]) -> set[str]:
        """Return the current times in the texts, in a form that does not depend on their notation."""
        times: set[str] = set()
        for text in texts:
            for found in self._date.finditer(text):
                day = next(day for name, day in self._days.items() if found[name])
                hour, minute, seconds = (found[name] or "00" for name in ("hour", "minute", "seconds"))
                times.add(f"{day:%F} {hour}:{minute}:{seconds[:2]}")
            rest = self._date.sub(" ", text)
            times.update(self._period.findall(rest))
            for whole, _ in _NUMBER.findall(rest):
                if (second := self._unix_time(int(whole))) is not None:
                    times.add(f"{datetime.fromtimestamp(second, UTC):%F %T}")
                elif self._counts_periods(int(whole)):
                    times.add(whole)
        return times

    def _all_have_a_number(self, values: Collection[str], step: int) -> bool:
        given = [each for each in values if each not in ("", "0", r"\N")]
        return bool(given) and all(
            any(self._is_time(int(whole), float(rest or 0), step) for whole, rest in _NUMBER.findall(each))
            for each in given
        )

    def _is_time(self, number: int, fraction: float, step: int) -> bool:
        """Accept Unix time in any unit from days to nanoseconds. With `step`, it must be a multiple of that."""
        return self._counts_periods(number) or any(
            number // unit in self._seconds and not (step and (fraction or number % (step * unit)))
            for unit in _FRACTIONS
        )

    def _counts_periods(self, number: int) -> bool:
        return any(number * unit in self._seconds for unit in _COARSE_UNITS)

    def _unix_time(self, number: int) -> int | None:
        return next((number // unit for unit in _FRACTIONS if number // unit in self._seconds), None)


@dataclass(frozen=True, slots=True)
class ClockValues:
    """What the runs without faults seem to take from the clock. The pairs are a table and a column.

    Only the `partitions` are gaps by themselves. The others become one if a run with faults relies on them.
    """

    clock: Clock
    tokens: frozenset[str]  # tables
    has_query_ids: bool
    hashed: frozenset[tuple[str, str]]  # coarse times that block ids are computed from
    partitions: frozenset[tuple[str, str]]  # coarse times in a partition key
    precise_partitions: frozenset[tuple[str, str]]  # times in a partition key that differ between the runs

    def gaps(self) -> Iterator[Cause]:
        for table, column in sorted(self.partitions):
            yield _partition_gap(f"`{column}` of {table} has the current date", f"{_KEEP}. {_IF_INPUT}")

    def gaps_in(self, seen: Observation) -> Iterator[Cause]:
        """Yield a gap for each value that a run with faults needed to stay the same, or that moved its retry."""
        statements = seen.history.statements
        for table in sorted(self.tokens):
            if _has_deduplicated(seen, table):
                yield _value_gap(f"The insert_deduplication_token for {table}", "Build it from the input alone")
        for table, column in sorted(self.hashed):
            if _has_deduplicated(seen, table) or any(map(self._selects_by_date, statements)):
                yield _value_gap(f"`{column}` of {table}", "Set an insert_deduplication_token from the input")
        if self.has_query_ids and any(map(_looks_for_query, statements)):
            yield _value_gap("The query id of a write", "Build it from the input alone")
        for table, column in sorted(self.precise_partitions):
            if any(self._has_new_time(first, retry, column) for first, retry in _retries(seen, table)):
                sign = f"`{column}` of {table} gets the current time again in a retry"
                yield _partition_gap(sign, "compute it once for each batch, and save it before the insert.")

    def _selects_by_date(self, statement: Statement) -> bool:
        """Return True for a statement such as one that deletes or counts today's rows before they are loaded."""
        return not statement.is_insert and self.clock.is_coarse([statement.sql])

    def _has_new_time(self, first: Attempt, retry: Attempt, column: str) -> bool:
        """Return True if the retry has a current time that the first attempt lacked.

        If the inserts lack the column, all of theirs count: a view or a default may compute it from any.
        """
        names = [column] if column in retry.distinct else list(retry.distinct)
        new = (retry.distinct[name] - first.distinct.get(name, set()) for name in names)
        return any(map(self.clock.is_current, new))


def clock_values(
    first: Observation,
    again: Observation,
    clock: Clock,
    read_input: Callable[[], Iterable[str]],
    *,
    hashes_defaults: bool,
) -> ClockValues:
    """Take two runs without faults. With `hashes_defaults`, block ids cover the columns that the server computes.

    `read_input` is called only if a value looks like the time.
    """
    if first.is_migration and not _calls_clock(first, in_definitions=hashes_defaults):
        return ClockValues(clock, frozenset(), False, frozenset(), frozenset(), frozenset())
    partitions, later_partitions = _partition_values(first), _partition_values(again)
    if first.is_migration:  # `clock_partitions` follows each call in SQL to its partition
        partitions = {}
    coarse = _in_both(partitions, later_partitions, clock.is_coarse)
    precise = {
        place
        for place, values in partitions.items()
        if place not in coarse and values != later_partitions.get(place) and clock.is_current(values)
    }
    hashed = _in_both(_hashed_values(first, hashes_defaults), _hashed_values(again, hashes_defaults), clock.is_coarse)
    tokens = _in_both(_tokens(first), _tokens(again), clock.names_period)
    query_ids = _in_both(_query_ids(first), _query_ids(again), clock.names_period)
    fixed: set[str] = set()
    if coarse or hashed or tokens or query_ids:
        fixed = clock.times_in([*read_input(), *_stored_values(first)])

    def from_clock(found: _Values) -> frozenset[tuple[str, str]]:
        return frozenset(place for place, values in found.items() if not clock.times_in(values) <= fixed)

    return ClockValues(
        clock,
        frozenset(table for table, _ in from_clock(tokens)),
        bool(from_clock(query_ids)),
        from_clock(hashed).difference(coarse),
        from_clock(coarse),
        frozenset(precise),
    )


def _calls_clock(seen: Observation, *, in_definitions: bool) -> bool:
    """Return True if SQL asks for the time. Otherwise a file of SQL has its recent times from the stored rows."""
    described = [statement.facts for statement in seen.history.statements]
    if in_definitions:
        described += seen.history.definitions
    return any(CLOCK_FUNCTION.fullmatch(function) for facts in described for function in facts.functions)


def _stored_values(seen: Observation) -> set[str]:
    """Return the values that the tables had before a migration, which are its input."""
    tables = seen.history.before.contents.values() if seen.history.before else ()
    return {value for table in tables for row in table.rows for value in row}


def _value_gap(subject: str, remedy: str) -> Cause:
    why = (
        f"{subject} has the current date or time, and the rows are right only while it stays the same. A retry or "
        "restart in a later minute, hour or day was not tested."
    )
    return Cause("clock-value", why, f"{remedy}, or {_KEEP}. {_IF_INPUT}")


def _partition_gap(sign: str, advice: str) -> Cause:
    why = f"{sign}, and selects the partition. A retry in another partition is stored again, even with a token."
    return Cause("clock-partition", why, f"Partition by a column of the input, or {advice}")


def _in_both(one: _Values, other: _Values, has_time: Callable[[Collection[str]], bool]) -> _Values:
    """Return the first run's values that pass the test in both runs. A precise time can pass in one by chance."""
    return {place: values for place, values in one.items() if has_time(values) and has_time(other.get(place, ()))}


def _has_deduplicated(seen: Observation, table: str) -> bool:
    """Return True if rows of an insert into the table were dropped as duplicates, or may have been."""
    inserts = (attempt for attempt in seen.attempts if seen.tables.shown(attempt.table) == table)
    return any(attempt.deduplicated() or seen.may_have_dropped_rows for attempt in inserts)


def _looks_for_query(statement: Statement) -> bool:
    if statement.error == "QUERY_WITH_SAME_ID_IS_ALREADY_RUNNING":
        return True
    facts = statement.facts
    return facts.lists_queries or facts.kills or ("system", "query_log") in facts.tables or bool(statement.read_logs)


def _retries(seen: Observation, table: str) -> Iterator[tuple[Attempt, Attempt]]:
    """Yield each insert that may have reached the table together with its repetition."""
    stored: dict[object, Attempt] = {}
    for statement in seen.history.statements:
        for index, attempt in enumerate(statement.attempts):
            if (batch := attempt.token or statement.usual_number) and table in seen.tables_written([attempt]):
                if earlier := stored.get((attempt.table, batch, index)):
                    yield earlier, attempt
                elif attempt.stored():
                    stored[attempt.table, batch, index] = attempt


def _partition_values(seen: Observation) -> _Values:
    return {
        (table, column): contents.distinct(column)
        for table, contents in seen.tables.contents.items()
        for column in seen.tables.partition_columns.get(table, ())
        if column in contents.columns
    }


def _query_ids(seen: Observation) -> _Values:
    ids: _Values = defaultdict(set)
    for statement in seen.history.statements:
        if statement.query_id and not statement.is_read:
            ids[statement.shape, ""].add(statement.query_id)
    return ids


def _tokens(seen: Observation) -> _Values:
    tokens: _Values = defaultdict(set)
    for attempt in seen.attempts:
        if attempt.token and not _replaces_copies(seen, attempt):
            tokens[seen.tables.shown(attempt.table), ""].add(attempt.token)
    return tokens


def _hashed_values(seen: Observation, hashes_defaults: bool) -> _Values:
    """Return the values that identify the rows of a retry: those that its block id is computed from."""
    values: _Values = defaultdict(set)
    for attempt in seen.attempts:
        if not attempt.token:
            for column, texts in attempt.distinct.items():
                if not _replaces_copies(seen, attempt, column):
                    values[seen.tables.shown(attempt.table), column] |= texts
    if hashes_defaults:
        for table, attempt in {seen.tables.shown(a.table): a for a in seen.attempts if not a.token}.items():
            if contents := seen.tables.contents.get(table):
                for column in contents.columns:
                    if not _replaces_copies(seen, attempt, column):
                        values[table, column] |= contents.distinct(column)
    return values


def _replaces_copies(seen: Observation, attempt: Attempt, column: str = "") -> bool:
    """Return True if every table that an insert reaches would replace its rows by a retry with another `column`."""
    for name in seen.tables_written([attempt]):
        table = seen.tables.contents.get(name)
        if not (table and table.unmerged) or table.roles.sums or table.roles.sign or column in table.roles.key:
            return False
    return True
