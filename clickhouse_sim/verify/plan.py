"""Choose the schedules to run from the history of the run without faults."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from itertools import combinations
from typing import TypeVar

from clickhouse_sim.faults.catalog import FAULTS, Effect, Fault, can_fire
from clickhouse_sim.verify.options import BadOptions, Options
from clickhouse_sim.verify.run.attempts import Attempt
from clickhouse_sim.verify.run.history import History, Statement
from clickhouse_sim.verify.run.schedule import Injection, Schedule, parse_schedule
from replica.api.commands import Definition, FlushDistributed, Mutate, PartitionCommand
from replica.api.errors import TimeoutExceeded
from replica.api.fault_points import ConnectionDropped, Point
from replica.protocol.plurals import counted

T = TypeVar("T")

_MOST_FAULTS = 4
_DRAWS = 4  # for each schedule, since some are equal
_SHARE_WITH_LAG = _SHARE_AT_A_RETRY = 0.4


class Planner:
    """Raises BadOptions if the options name an insert or a statement that the history lacks."""

    def __init__(self, options: Options, clean: History) -> None:
        self._options = options
        self._clean = clean
        self._occurrences = dict(clean.occurrences())
        self.faults = [FAULTS[name] for name in options.faults] or [f for f in FAULTS.values() if f.is_default]
        self.own_faults = self._share(self.faults)
        self._check("--position", options.positions, "--statement", options.statements)

    def _share(self, items: Sequence[T]) -> Sequence[T]:
        """Return the items of this part of `--split`.

        Faults are divided as a whole, and not by place: a program's history may differ between machines.
        """
        part, parts = self._options.split or (1, 1)
        return items[part - 1 :: parts]

    def single_faults(self, fault: Fault) -> list[Injection]:
        """Return the injections to run: those that the options name, or a sample."""
        options, found = self._options, self.candidates(fault)
        if options.positions or options.statements:
            return found
        inserts, others = ([each for each in found if bool(each.position) == wanted] for wanted in (True, False))
        return [*self._sampled_inserts(inserts), *self._sampled_statements(fault, others)]

    def candidates(self, fault: Fault) -> list[Injection]:
        """Return every place where the fault can fire, within `--position` and `--statement`."""
        positions, statements = self._options.positions, self._options.statements
        if fault.effect is Effect.LAG:
            is_wanted = fault.name in self._options.faults or not (positions or statements)
            return [Injection(fault)] * (is_wanted and self._has_queues())
        found = [self._at_insert(fault, each) for each in self._clean.attempts if self._reaches(each, fault)]
        found += [
            self._at_statement(fault, each)
            for each in self._clean.statements
            if _applies(fault, each) and (each.number in statements or not _is_redundant(fault, each))
        ]
        if positions or statements:
            return [each for each in found if each.position in positions or each.statement in statements]
        return found

    def given(self) -> Schedule:
        """Return the schedule of `--schedule`."""
        schedule = []
        for each in parse_schedule(self._options.schedule):
            self._check("--schedule: insert", [each.position], "--schedule: statement", [each.statement])
            if each.position:
                each = self._at_insert(each.fault, self._clean.attempts[each.position - 1])
            elif each.statement:
                statement = self._clean.statements[each.statement - 1]
                is_own = _applies(each.fault, statement) or not statement.attempts
                attempts = [one for one in statement.attempts if self._reaches(one, each.fault)] or statement.attempts
                each = (
                    self._at_statement(each.fault, statement) if is_own else self._at_insert(each.fault, attempts[0])
                )
            schedule.append(each)
        return tuple(schedule)

    def flush_schedules(self) -> list[Schedule]:
        """Return a failover at SYSTEM FLUSH DISTRIBUTED while rows are queued: its retry flushes another server."""
        lag, lost, options = FAULTS["lag"], FAULTS["lost-request"], self._options
        is_wanted = lag in self.faults and lost in self.own_faults and not (options.positions or options.statements)
        if options.schedule or not (is_wanted and any(each.is_queued for each in self._clean.attempts)):
            return []
        flushes = [
            s for s in self._clean.statements if any(isinstance(each, FlushDistributed) for each in s.commands)
        ]
        found = self._sampled_statements(lost, [self._at_statement(lost, each) for each in flushes])
        return [(Injection(lag), each) for each in found]

    def random_schedules(self) -> Sequence[Schedule]:
        """Return `--explore` different schedules of several faults each, or fewer if there are few to choose from."""
        return self._share(list(dict.fromkeys(self._drawn_schedules()))[: self._options.explore])

    def _drawn_schedules(self) -> Iterator[Schedule]:
        """A slow response is included only on request."""
        chance = random.Random(f"explore {self._options.seed}")
        faults = [each for each in self.faults if each.effect is not Effect.DELAY or self._options.faults]
        places = [found for each in faults if each.effect is not Effect.LAG and (found := self.candidates(each))]
        lag = [found for each in faults if each.effect is Effect.LAG for found in self.candidates(each)]
        for _ in range(_DRAWS * self._options.explore if places else 0):
            chosen = [chance.choice(chance.choice(places))]
            for _ in range(chance.randrange(1, _MOST_FAULTS)):
                at_retry = [each for found in places for each in found if each.statement == chosen[-1].statement]
                chosen.append(
                    chance.choice(at_retry if chance.random() < _SHARE_AT_A_RETRY else chance.choice(places))
                )
            chosen.sort(key=lambda each: (each.statement, each.position))
            yield (*(lag if chance.random() < _SHARE_WITH_LAG else ()), *chosen)

    def _sampled_inserts(self, found: Sequence[Injection]) -> list[Injection]:
        """Prefer the first and last insert into each table, then sample the rest."""
        tables = {each: self._clean.attempts[each.position - 1].table for each in found}
        first, last = ({tables[each]: each for each in order} for order in (reversed(found), found))
        chosen = dict.fromkeys([*first.values(), *last.values(), *self._shuffled(found)])
        return sorted(list(chosen)[: self._options.max_positions], key=lambda each: each.position)

    def _sampled_statements(self, fault: Fault, found: Sequence[Injection]) -> list[Injection]:
        """Prefer the first and last of each shape, and those that change rows. A lost message hits every shape."""
        first, last = ({each.shape: each for each in order} for order in (reversed(found), found))
        chosen = [
            each
            for group in (first.values(), last.values(), self._shuffled(found))
            for each in sorted(group, key=lambda each: _rank(self._clean.statements[each.statement - 1]))
        ]
        is_message = (fault.effect, fault.error) == (Effect.FAIL, ConnectionDropped) and not fault.lasts
        limit = max(self._options.max_positions, len(first) * is_message)
        return sorted(list(dict.fromkeys(chosen))[:limit], key=lambda each: each.statement)

    def _shuffled(self, found: Sequence[Injection]) -> list[Injection]:
        shuffled = list(found)
        random.Random(self._options.seed).shuffle(shuffled)
        return shuffled

    def _reaches(self, attempt: Attempt, fault: Fault) -> bool:
        if fault.needs_replication and not any(path for _, path in attempt.points):
            return False
        if fault.is_late and fault.error is TimeoutExceeded and (Point.BEFORE_ASYNC_FLUSH, "") not in attempt.points:
            return False
        is_reached = any(can_fire(fault, *point) for point in attempt.points)
        return is_reached and _can_observe(self._clean.statement_of(attempt), fault)

    def _at_insert(self, fault: Fault, attempt: Attempt) -> Injection:
        return Injection(fault, attempt.number, attempt.statement)

    def _at_statement(self, fault: Fault, statement: Statement) -> Injection:
        return Injection(fault, 0, statement.number, statement.shape, self._occurrences[statement])

    def _has_queues(self) -> bool:
        is_replicated = any(path for each in self._clean.attempts for _, path in each.points)
        commands = (command for each in self._clean.statements for command in each.commands)
        is_queued = any(each.is_queued for each in self._clean.attempts)
        return is_replicated or is_queued or any(isinstance(each, Mutate | PartitionCommand) for each in commands)

    def _check(self, insert: str, positions: Sequence[int], statement: str, statements: Sequence[int]) -> None:
        for option, numbers, count, noun in (
            (insert, positions, len(self._clean.attempts), "insert"),
            (statement, statements, len(self._clean.statements), "statement"),
        ):
            if beyond := [each for each in numbers if each > count]:
                raise BadOptions(f"{option} {beyond[0]}: the program makes {counted(count, noun)}")


def smaller_schedules(schedule: Schedule) -> Iterator[Schedule]:
    """Yield the proper subsets, those with the fewest faults first."""
    return iter(dict.fromkeys(each for size in range(1, len(schedule)) for each in combinations(schedule, size)))


def _can_observe(statement: Statement, fault: Fault) -> bool:
    if fault.needs_sent_status:
        return statement.sends_status_early or statement.is_streamed
    return statement.is_http or not fault.needs_http


def _applies(fault: Fault, statement: Statement) -> bool:
    """The faults of an INSERT with rows fire at its blocks."""
    if fault.effect is Effect.DELAY_DDL:
        return statement.is_distributed_ddl
    if statement.refusal and (fault.is_held or not (fault.is_before and statement.servers)):
        return False  # it ended before that point
    if statement.is_insert and statement.attempts:
        return False
    if fault.needs_replication and not statement.uses_keeper:
        return False
    if fault.is_late and statement.is_distributed_ddl:
        return False  # partial-on-cluster is its late form
    return bool(statement.kind & fault.statements) and _can_observe(statement, fault)


def _is_redundant(fault: Fault, statement: Statement) -> bool:
    """A read has no effect, so losing its response is the same as losing the request."""
    return statement.is_read and fault.point is Point.BEFORE_RESPONSE


def _rank(statement: Statement) -> int:
    """Order statements by how likely a fault is to affect rows."""
    if statement.is_read:
        return 1 if statement.reads else 3
    return 2 if all(isinstance(each, Definition) for each in statement.commands) and not statement.attempts else 0
