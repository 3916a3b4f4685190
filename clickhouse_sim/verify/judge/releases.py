"""Decide whether a right run may be right only with the defaults of a recent ClickHouse release.

Unless the user states a release, a pass must hold for all since 24.8. A run that relies on something that has changed
is therefore repeated with the defaults of 24.8, once for each `Reliance`. Each of these has changed only once, so a
release in between has it as 24.8 does, or as the current one does.

| The run has                                   | In 24.8                                                          |
|-----------------------------------------------|------------------------------------------------------------------|
| a deduplicated retry that passes a view       | the view's target stores it again                                |
| one with async_insert or insert_deduplicate   | the older settings decide, and an id can be that of a flush      |
| one of INSERT … SELECT, or to shards          | it is synchronous, and has other blocks and ids                  |
| one without a token, and a default like now() | the id is the hash of the part, which has the new time           |
| rows that an earlier insert had, and no token | an equal part is dropped, even of another block or of any SELECT |
| a failed CREATE … AS SELECT or POPULATE       | its table stays                                                  |
| POPULATE beside a running insert              | it misses that insert                                            |
| a refused REPLACE PARTITION                   | an empty source empties the partition                            |
| a copy between Distributed tables             | the rows pass the send queue                                     |
| an error after HTTP status 200                | it has no mark, and the response ends normally                   |
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Hashable, Iterator, Set
from dataclasses import dataclass, replace
from typing import NamedTuple

from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.scope import VARYING_FUNCTION
from clickhouse_sim.verify.history.statements import History, Sender, Statement
from clickhouse_sim.verify.judge.gaps.clock_values import ClockValues
from clickhouse_sim.verify.judge.judgement import Judgement
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.report import Cause
from replica.api.commands import CreateView, Mutate, ReplacePartition, RowSource
from replica.definition.metadata.releases import CURRENT, NEWEST, OLDEST

RELEASE_GAP = "unstated-release"

_LATE_ERROR = "late error"
# A program may retry forever what 24.8 refuses. It gets so many times the seconds of the right run, plus a margin.
_TIMEOUT_FACTOR, _TIMEOUT_MARGIN = 3, 20.0
_REMEDY = (
    f"State the release that you run, as in --clickhouse-version 26.8 or {CURRENT}. With --clickhouse-version "
    f"{OLDEST}, verify shows what to change for that one."
)


class Reliance(NamedTuple):
    """A statement of this `shape` has relied on a changed `behavior`. Runs with equal `details` end alike in 24.8."""

    behavior: str
    shape: str
    details: Hashable = None


def has_varying_defaults(clean: History) -> bool:
    """Return True if a table of the schema or the program may compute a column from the clock or by chance."""
    created = (statement.facts for statement in clean.statements if statement.changes_definitions)
    functions = (function for facts in (*clean.definitions, *created) for function in facts.functions)
    return any(map(VARYING_FUNCTION.fullmatch, functions))


@dataclass(frozen=True, slots=True)
class EarlierReleases:
    """What the runs without faults show about the program's need for runs with earlier defaults."""

    clean: Observation
    options: Options
    clock_values: ClockValues
    hashed_defaults: ClockValues | None  # the same if block ids cover defaults; None without `has_varying_defaults`
    may_repeat_rows: bool  # a right run can store a row twice, as in a table that merges

    def untested(self, seen: Observation, tested: Set[Reliance]) -> set[Reliance]:
        """Return what a right run has relied on, except what runs with the oldest defaults have shown to hold."""
        found = {*self._deduplicated_retries(seen), *self._statements(seen)}
        if self.may_repeat_rows:
            found.update(self._repeated_rows(seen))
        for hit in seen.hits:
            if hit.injection.fault.needs_sent_status:
                found.add(Reliance(_LATE_ERROR, hit.statement.shape))
        if seen.conditions.is_long:  # its details are not worth another minute
            known = {(reliance.behavior, reliance.shape) for reliance in tested}
            return {reliance for reliance in found if (reliance.behavior, reliance.shape) not in known}
        return found - tested

    def conditions(self, seen: Observation, reliances: Collection[Reliance]) -> Conditions:
        """Return the conditions that test the reliances of a right run with the oldest defaults."""
        conditions = replace(seen.conditions, servers=replace(seen.conditions.servers, release=OLDEST))
        if all(reliance.behavior == _LATE_ERROR for reliance in reliances):  # the other faults would only take time
            late_errors = tuple(cell for cell in conditions.schedule if cell.fault.needs_sent_status)
            conditions = replace(conditions, schedule=late_errors)
        if self.hashed_defaults:
            conditions = replace(conditions, clock=replace(conditions.clock, next_second=True))
        if conditions.source.has_service:  # any run may have to wait for a lease
            return conditions
        timeout = _TIMEOUT_FACTOR * seen.exit.seconds + _TIMEOUT_MARGIN
        return replace(conditions, process=replace(conditions.process, timeout=min(timeout, self.options.timeout)))

    def gap(self, right: Observation, earlier: Observation, judgement: Judgement) -> Cause | None:
        """Return the gap unless the `earlier` run, which repeats a `right` one, is right too."""
        if judgement.passed:
            return self._clock_gap(earlier)
        if judgement.gap in self.options.accept:
            return None
        usual = {statement.error for statement in right.history.statements}
        refused = next(
            (sent for sent in earlier.history.statements if sent.refusal and sent.error not in usual), None
        )
        faults = ", ".join(dict.fromkeys(cell.fault.name for cell in earlier.conditions.schedule))
        if judgement.is_wrong and judgement.differences:
            return _gap(f"After {faults}, {judgement.differences[0].summary}.")
        if refused:
            return _gap(f"The server refuses {refused.label}: {refused.summary().error} ({refused.error}).")
        if judgement.reason:
            return _gap(f"After {faults}: {judgement.reason.explanation}")
        return _gap(f"After {faults}, the run does not finish.")

    def _clock_gap(self, earlier: Observation) -> Cause | None:
        """Return the gap if only the old block ids make a retry depend on the current minute, hour or date."""
        if not self.hashed_defaults:
            return None
        known = list(self.clock_values.gaps_in(earlier))
        for cause in self.hashed_defaults.gaps_in(earlier):
            if cause not in known and cause.kind not in self.options.accept:
                return _gap(cause.explanation)
        return None

    def _deduplicated_retries(self, seen: Observation) -> Iterator[Reliance]:
        for statement, attempt in _inserts(seen):
            if attempt.deduplicated() and self._has_other_ids(statement, attempt):
                yield Reliance("deduplication", statement.shape, self._details(seen, statement, attempt))

    def _has_other_ids(self, statement: Statement, attempt: Attempt) -> bool:
        """Return False for plain rows into one table, whose retry every release recognizes."""
        options = attempt.options
        if attempt.view_outcomes() or attempt.routes or options.row_source is not RowSource.DATA:
            return True
        if not options.insert_deduplicate or (options.async_insert and "async_insert" in statement.facts.settings):
            return True
        return bool(self.hashed_defaults) and not attempt.token

    def _repeated_rows(self, seen: Observation) -> Iterator[Reliance]:
        """Yield the inserts without a token that stored rows which their table had before.

        After a DELETE, an insert may repeat rows that the table had before the run.
        """
        stored: dict[str, set[tuple[str, ...]]] = defaultdict(set)  # by table
        mutations = [sent for sent in seen.history.statements if _has_command(sent, Mutate)]
        for statement, attempt in _inserts(seen):
            if attempt.token or not attempt.stored():
                continue
            is_reload = any(sent.number < statement.number and sent.deletes_from(attempt.table) for sent in mutations)
            if is_reload or not stored[attempt.table].isdisjoint(attempt.rows):
                yield Reliance("repeated rows", statement.shape, self._details(seen, statement, attempt))
            stored[attempt.table].update(attempt.rows)

    def _details(self, seen: Observation, statement: Statement, attempt: Attempt) -> Hashable:
        """Return what distinguishes two reliances of one shape, so that each gets a run with the oldest defaults.

        A shape can have several tables and settings, and a retry can follow a partial insert or a restart.
        """
        table = seen.tables.shown(attempt.table)
        settings = statement.facts.settings.items()
        return (
            table if table in self.clean.tables.contents else "",  # a staging table may have a random name
            frozenset((name, text) for name, text in settings if "deduplicate" in name or name == "async_insert"),
            bool(attempt.token),
            bool(attempt.stored()),
            bool(statement.start),
            _may_be_repaired(seen.history, statement),
        )

    def _statements(self, seen: Observation) -> Iterator[Reliance]:
        history, conditions = seen.history, seen.conditions
        for statement in history.statements:
            fills_table = statement.changes_definitions and bool(statement.attempts or statement.reads)
            if fills_table and statement.error:
                has_rows = any(attempt.stored() for attempt in statement.attempts)
                yield Reliance("failed CREATE", statement.shape, (has_rows, _may_be_repaired(history, statement)))
            if fills_table and conditions.others.in_flight and _has_command(statement, CreateView):
                timing = (conditions.schedule, conditions.others.commits_after, conditions.others.on_other_replica)
                yield Reliance("POPULATE", statement.shape, timing)
            if statement.refusal and _has_command(statement, ReplacePartition):
                yield Reliance("refused REPLACE", statement.shape, _may_be_repaired(history, statement))
            if statement.is_insert and statement.reads and self.clean.tables.distributed:
                yield Reliance(
                    "copy between shards", statement.shape, (bool(statement.fault), conditions.lag.staleness)
                )


def unusable(problem: BadOptions) -> Cause:
    """Return the gap if a run cannot even start with the oldest defaults, as when they make --setup fail."""
    return _gap(f"{str(problem).rstrip('.')}.")


def _gap(sign: str) -> Cause:
    """Return the gap for a run that needs recent defaults.

    `sign` is a sentence about the run with the oldest defaults.
    """
    why = f"A run that is right with the defaults of ClickHouse {NEWEST} is not with those of {OLDEST}. {sign}"
    return Cause(RELEASE_GAP, why, _REMEDY)


def _inserts(seen: Observation) -> Iterator[tuple[Statement, Attempt]]:
    """Yield the blocks of the program, and not those of verify's live writer."""
    for statement in seen.history.statements:
        if statement.sender is not Sender.WRITER:
            yield from ((statement, attempt) for attempt in statement.attempts)


def _has_command(statement: Statement, kind: type) -> bool:
    return any(isinstance(command, kind) for command in statement.commands)


def _may_be_repaired(history: History, statement: Statement) -> bool:
    """Return True if the program later repeats a change such as TRUNCATE, which could hide what the statement did."""
    earlier = {sent.usual_number for sent in history.statements[: statement.number - 1]} - {0, statement.usual_number}
    later = history.statements[statement.number :]
    return any(sent.usual_number in earlier and not (sent.is_read or sent.is_insert) for sent in later)
