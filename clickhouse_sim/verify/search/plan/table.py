"""List the cells of a verification: each fault at each place of the run without faults where it can fire."""

from __future__ import annotations

import random
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import replace
from typing import NamedTuple, TypeVar

from clickhouse_sim.faults.catalog import FAULTS, Effect, Fault, Kind, can_fire, other_signals
from clickhouse_sim.verify.coverage import (
    BEHIND_FINDING,
    NOT_AVAILABLE,
    NOT_RUN,
    NOT_SELECTED,
    OTHER_PART,
    Cells,
    Verdict,
)
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.places import Places
from clickhouse_sim.verify.history.schedule import Injection, Place, Schedule, parse_schedule
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.judge.deduplication import ends_deduplicated_copy
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.search.plan import small_plan
from clickhouse_sim.verify.search.plan.turns import Turns
from replica.api.commands import FlushDistributed, Mutate, PartitionCommand
from replica.api.errors import TimeoutExceeded
from replica.api.fault_points import ConnectionDropped, Point
from replica.protocol.plurals import counted

T = TypeVar("T")


class Ending(NamedTuple):
    """How a cell ended. See `Cells`."""

    verdict: Verdict
    gap: str = ""
    equivalent: bool = False
    alike: str = ""

    def following(self, leader: Injection) -> Ending:
        """Take the ending of a cell that ran, and return that of one that is alike."""
        if self.verdict is Verdict.EXACTLY_ONCE:
            return Ending(self.verdict, equivalent=True, alike=leader.fault.name)
        return self if self.gap else Ending(Verdict.INCONCLUSIVE, BEHIND_FINDING)


_ALSO_ALONE = (
    "lost-request",
    "lost-response",
    "kill-after-commit",
    "kill-after-statement",
    "kill-program-before-insert",
)
# These also come at each further partition and view.
_AT_EVERY_BOUNDARY = (
    "kill-before-quorum",
    "session-lost-before-commit",
    "session-lost-after-commit",
    "timeout-exceeded-in-commit",
    "kill-between-partitions",
    "kill-between-table-and-view",
    "memory-limit-midway",
    "timeout-exceeded-midway",
)
_LONG_IN_MAIN_LOOP = ("long-outage", "long-stall", "long-slow-request")
_LONG_AT_LAST_INSERT = ("long-too-many-parts-outage", "long-stall")
_SHARD_DRAWS = 10  # a random choice of two shards stays the same so often once in 1,024 verifications
_SHORTEST_PAUSE_SECONDS = 0.01  # a timer cannot aim at a shorter one
_MOST_COMMITS = 4  # of one statement, such as an ATTACH of many parts; each takes a run
_MOST_FAULTS = 4
_DRAWS = 4  # for each random schedule, since some are equal
_SHARE_WITH_LAG = _SHARE_AT_A_RETRY = _SHARE_IN_RECOVERY = 0.4


def kills_program(options: Options, clean: Observation) -> bool:
    """Return True if the default faults include kills: the user says so, or progress outlives the program."""
    if options.restart is not None or options.migration:
        return options.is_restarted
    return clean.exit.has_used_state or bool(clean.history.traffic.services or options.driver or options.more_input)


class Plan:
    """`selected` has the cells of each fault that the options ask for, and `own` those of this part of `--split`.

    Another client inserts into the `live` tables. Raises BadOptions if the options name an insert or a statement
    that the run lacks.
    """

    def __init__(
        self, options: Options, clean: Observation, again: Observation, places: Places, live: Sequence[str] = ()
    ) -> None:
        self._options = options
        self._live = live
        self._clean = clean.history
        self.places = places
        self._only_inserts = all(sent.is_read or sent.is_insert for sent in clean.history.statements)
        self._occurrences = dict(clean.history.occurrences())
        self._usual_shapes = {statement.shape for statement in again.history.statements}
        self._has_new_keys = clean.sharding_keys != again.sharding_keys
        self._has_stable_files = _file_changes(clean) == _file_changes(again) and not self._clean.is_concurrent()
        self._pauses = (clean.history.pauses(), again.history.pauses())
        self._has_shards = len(clean.topology.shards) > 1
        self._check("--position", options.positions, "--statement", options.statements)
        self.turns = Turns(clean.history, again.history, is_daemon=options.is_daemon)
        kills = kills_program(options, clean)
        defaults = [f for f in FAULTS.values() if f.is_default or (kills and f.ends_program)]
        if options.has_small_plan:
            defaults = small_plan.faults(options, clean.history)
        if options.second_copy:
            defaults.append(FAULTS["second-copy"])
        faults = [FAULTS[name] for name in options.faults] or defaults
        self._cells = {
            fault: [cell for each in (fault, *other_signals(fault)) for cell in self._cells_of(each)]
            for fault in (*defaults, *faults)
        }
        faults = list(filter(self._is_available, faults))
        self.selected = {} if options.schedule else {fault: self._selection(fault) for fault in faults}
        self.own = dict(self._share(list(self.selected.items())))

    def open_table(self) -> dict[Injection, Ending]:
        """Return every cell as a gap. Only the first part of `--split` has those that no part runs."""
        left_out = NOT_SELECTED if (self._options.split or (1, 1))[0] == 1 else OTHER_PART
        gaps = {cell: left_out for cells in self._cells.values() for cell in cells}
        for fault, cells in self._cells.items():
            if fault in self.selected:
                gaps |= dict.fromkeys(cells, NOT_SELECTED if fault in self.own else OTHER_PART)
            elif left_out == NOT_SELECTED and not self._is_available(fault):
                gaps |= dict.fromkeys(cells, NOT_AVAILABLE)
        gaps |= {cell: NOT_RUN for cells in self.own.values() for cell in cells}
        return {cell: Ending(Verdict.INCONCLUSIVE, gap) for cell, gap in gaps.items()}

    def _is_available(self, fault: Fault) -> bool:
        """Return True if the backend can inject this fault. Raises BadOptions for a requested lag that cannot occur.

        On a single real server, only mutations can lag.
        """
        if fault.effect is Effect.LAG and len(self._options.against) == 1:
            if any(isinstance(command, Mutate) for command in self._clean.commands()):
                return True
            schedule = parse_schedule(self._options.schedule) if self._options.schedule else ()
            if fault.name in self._options.faults or any(injection.is_lag for injection in schedule):
                raise BadOptions("The fault lag needs a replica: repeat --against for each, or omit the fault")
            return False
        return not (self._options.against and fault.needs_model)

    def groups(self, cells: Sequence[Injection], wrong: Set[Place]) -> Iterator[Schedule]:
        """Take cells of one fault. Yield those that run alone, as at `wrong` places, and the rest as sweeps."""
        options, ends = self._options, _ends(cells)
        is_named = options.positions or options.statements
        alone = [cell for cell in cells if is_named or cell.place in wrong or self._runs_alone(cell, cell in ends)]
        yield from ((cell,) for cell in alone)
        sweeps: dict[Hashable, list[Injection]] = defaultdict(list)
        for cell in sorted(set(cells).difference(alone), key=lambda cell: (cell.skip, cell.place)):
            sweeps[cell.skip, self._lane(cell, cell in ends)].append(cell)
        yield from map(tuple, sweeps.values())
        # The program may choose the server of each attempt at random.
        direct = [cell for cell in cells if cell.position and not self._clean.attempts[cell.position - 1].routes]
        if direct and self._has_shards and direct[0].fault.name == "lost-response":
            yield from [(direct[0],)] * _SHARD_DRAWS

    def _lane(self, cell: Injection, is_at_an_end: bool) -> Hashable:
        """Return a value that the cells of one sweep share.

        A thread that repeats the whole job after its error repairs what another has done after a later one. So each
        loop of a thread has its own sweep. If threads share a loop, its first and last write run alone.
        """
        loop = cell.shape, cell.table
        if self._may_be_repaired_by_thread(cell):
            return cell if is_at_an_end and loop in self.places.parallel_loops else loop
        if self._options.more_input and cell.position:
            return loop  # the second part arrives after the sweep's last fault in the first
        return None

    def _may_be_repaired_by_thread(self, cell: Injection) -> bool:
        """Most programs wait out a delay, and an insert can repair only a loss."""
        fault = cell.fault
        if cell.statement not in self.places.threaded or self._clean.statements[cell.statement - 1].is_read:
            return False
        is_executed = fault.is_late or fault.point is Point.BEFORE_RESPONSE
        return not (fault.effect is Effect.DELAY or (is_executed and self._only_inserts))

    def _runs_alone(self, cell: Injection, is_at_an_end: bool) -> bool:
        """Two swaps that are repeated or left out cancel out. So can other changes that a fault repeats."""
        fault, statement = cell.fault, self._clean.statements[cell.statement - 1]
        if cell.is_lag or fault.is_long or fault.adds_client or statement.is_swap:
            return True
        if self._options.has_small_plan and self._clean.only_defines():
            return False
        if fault.effect is Effect.DELAY or not is_at_an_end:
            return False
        repeats_a_change = statement.kind is Kind.CHANGE and (
            fault.is_late or fault.is_at_commit or not fault.is_before
        )
        # For plain inserts and reads, the default plan waits to see whether `also_alone` is needed.
        is_due = self._options.runs_every_cell or statement.changes_stored_rows
        return repeats_a_change or (is_due and fault.name in (*_ALSO_ALONE, *self._options.faults))

    def also_alone(self, swept: Set[Injection]) -> list[Injection]:
        """Return those cells that must also be the first fault of a run, which finds replicas one write behind."""
        changes = (sent.number for sent in self._clean.statements if sent.attempts or sent.kind is Kind.CHANGE)
        first_change = next(changes, 0)
        ends = (cell for name in _ALSO_ALONE for cell in _ends(self.own.get(FAULTS[name], ())))
        return sorted((cell for cell in ends if cell in swept and cell.statement >= first_change), key=str)

    def _share(self, items: Sequence[T]) -> Sequence[T]:
        """Faults are divided as a whole, and not by place: a program's history may differ between machines."""
        part, parts = self._options.split or (1, 1)
        return items[part - 1 :: parts]

    def _cells_of(self, fault: Fault) -> list[Injection]:
        """Return a cell for each place of the run without faults at which the fault can fire."""
        if fault.effect is Effect.LAG:
            return [Injection(fault)] if self._has_queues() else []
        if fault.adds_client:
            return self._cells_between(fault)
        if fault.effect is Effect.KILL_IN_CHECKPOINT:
            return [cell for write in self._clean.statements for cell in self._in_checkpoint(fault, write)]
        if fault.hits_source:
            return [cell for cell in self._at_turns(fault) if cell.turn and self.turns.is_planned(fault, cell.turn)]
        if fault.is_long:
            return self._long_cells(fault)
        cells = [*self._cells_at_inserts(fault), *self._cells_at_statements(fault)]
        if fault.pause_share:
            return [cell for cell in map(self._in_pause, cells) if cell.seconds]
        return cells

    def _cells_between(self, fault: Fault) -> list[Injection]:
        """Return the cells after the statements that another client's work can matter to."""
        statements = self._clean.statements
        places = [sent for sent in statements if sent.number not in self.places.polls]
        places.sort(key=lambda sent: not sent.is_copy)  # a finding there is the likeliest, and the easiest to follow
        if fault.effect is Effect.SECOND_COPY:
            places = [sent for sent in places if sent.facts.tables or not sent.is_read]
            return [self._at_statement(fault, sent) for sent in places if sent is not statements[-1]]
        places = [
            sent for sent in places if (sent.sees_data or not sent.is_read) and not self._only_begins_later(sent)
        ]
        return [replace(self._at_statement(fault, sent), table=table) for sent in places for table in self._live]

    def _only_begins_later(self, statement: Statement) -> bool:
        """Return True if a row after this statement can only miss what the next one adds, which is no loss.

        Of two new views into one table, the second rightly begins a moment later.
        """
        clean = self._clean
        is_named = statement.number in self._options.statements
        return clean.is_within_additions(statement) and not (clean.uses_rows_after(statement) or is_named)

    def _long_cells(self, fault: Fault) -> list[Injection]:
        """Return the cells at the first insert of the loop with the most rows, at the last insert, or at both.

        The last one is often a final flush with its own code. With `--faults`, `--position` adds others.
        """
        cells = self._cells_at_inserts(fault)
        if not cells:
            return []
        rows: Counter[tuple[str, str]] = Counter()
        for cell in cells:
            rows[cell.shape, cell.table] += self._clean.attempts[cell.position - 1].block.num_rows
        positions = set(self._options.positions if fault.name in self._options.faults else ())
        if fault.name in _LONG_IN_MAIN_LOOP:
            positions.add(max(cells, key=lambda cell: rows[cell.shape, cell.table]).position)
        if fault.name in _LONG_AT_LAST_INSERT:
            positions.add(cells[-1].position)
        return [cell for cell in cells if cell.position in positions]

    def _cells_at_inserts(self, fault: Fault) -> list[Injection]:
        if fault.effect is Effect.KILL_PROGRAM and fault.statements and not self._options.faults:
            return []  # another default fault kills the program at inserts
        cells = [self._at_insert(fault, attempt) for attempt in self._clean.attempts if self._reaches(attempt, fault)]
        if fault.name not in _AT_EVERY_BOUNDARY:
            return cells
        return [
            replace(cell, skip=skip)
            for cell in cells
            for skip in range(self._clean.attempts[cell.position - 1].times_at(*fault.points))
        ]

    def _cells_at_statements(self, fault: Fault) -> Iterator[Injection]:
        """Yield the cells at statements. A redundant one is left out unless `--statement` names it."""
        for statement in self._clean.statements:
            # A read has no effect, so to lose its response is to lose the request.
            is_redundant = statement.number in self.places.polls or (
                statement.is_read and fault.point is Point.BEFORE_RESPONSE and not fault.is_silent
            )
            is_redundant |= small_plan.leaves_out(fault, statement, self._options, self._clean)
            if _applies(fault, statement) and (statement.number in self._options.statements or not is_redundant):
                cell = self._at_statement(fault, statement)
                times = statement.times_at(fault.point) if fault.point and fault.is_at_commit else 1
                yield from (replace(cell, skip=skip) for skip in range(min(times, _MOST_COMMITS)))

    def _selection(self, fault: Fault) -> list[Injection]:
        options, cells = self._options, self._cells[fault]
        if (options.positions or options.statements) and not (fault.effect is Effect.LAG and options.faults):
            return [
                cell for cell in cells if cell.position in options.positions or cell.statement in options.statements
            ]
        if options.max_positions is None:
            return cells
        ends, sample = _ends(cells), list(cells)
        random.Random(options.seed).shuffle(sample)
        sample.sort(key=lambda cell: (cell not in ends, self._clean.statements[cell.statement - 1].is_read))
        inserts, others = ([cell for cell in sample if bool(cell.position) == wanted] for wanted in (True, False))
        chosen = {*inserts[: options.max_positions], *others[: options.max_positions]}
        return [cell for cell in cells if cell in chosen]

    # --- several faults in one run -------------------------------------------------------------------------------

    def _given(self) -> Schedule:
        """Return the schedule of `--schedule`."""
        schedule = []
        for entry in parse_schedule(self._options.schedule):
            fault = entry.fault
            self._check("--schedule: insert", [entry.position], "--schedule: statement", [entry.statement])
            if fault.hits_source or fault.effect is Effect.KILL_IN_CHECKPOINT:
                entry = self._given_event(entry)
            elif fault.adds_client:
                entry = self._given_client(entry)
            elif entry.position:
                entry = replace(self._at_insert(fault, self._clean.attempts[entry.position - 1]), skip=entry.skip)
            elif entry.statement:
                statement = self._clean.statements[entry.statement - 1]
                attempts = [attempt for attempt in statement.attempts if self._reaches(attempt, fault)]
                if fault.changes_result and not _applies(fault, statement):
                    raise BadOptions(f"--schedule: statement {entry.statement} cannot have {fault.name}. Omit it")
                if _applies(fault, statement) or not statement.attempts:
                    entry = replace(self._at_statement(fault, statement), skip=entry.skip)
                else:
                    entry = self._at_insert(fault, (attempts or statement.attempts)[0])
            schedule.append(self._in_pause(entry) if fault.pause_share and entry.statement else entry)
        return tuple(schedule)

    def _given_client(self, entry: Injection) -> Injection:
        cell = self._at_statement(entry.fault, self._clean.statements[entry.statement - 1])
        if entry.fault.effect is Effect.SECOND_COPY:
            return cell
        if len(self._live) != 1:
            raise BadOptions(f"--schedule: {entry} needs one live table. Name it with --live")
        return replace(cell, table=self._live[0])

    def _given_event(self, entry: Injection) -> Injection:
        """Return the cell at a turn or at a change of a file."""
        cells = list(self._at_turns(entry.fault)) if entry.fault.hits_source else self._cells_of(entry.fault)
        for cell in cells:
            is_at_place = cell.position == entry.position if entry.position else cell.statement == entry.statement
            if str(cell) == str(entry) or (is_at_place and cell.skip == entry.skip and not entry.turn_name):
                return cell
        advice = f"Use a place such as {cells[0]}" if cells else "Omit it"
        where = "between two changes of checkpoint files"
        if entry.fault.hits_source:
            where = "at a request to a service that verify can fault"
        raise BadOptions(f"--schedule: {entry} is not {where}. {advice}")

    def other_clients(self) -> list[Injection]:
        """Return one cell for each live table that the options select, and one for a second copy."""
        cells = self._given() if self._options.schedule else [cell for row in self.selected.values() for cell in row]
        return list({(cell.fault, cell.table): cell for cell in cells if cell.fault.adds_client}.values())

    def combinations(self) -> list[Schedule]:
        """Return `--schedule`, or else those of `--explore` and failovers at a flush of queued rows."""
        if self._options.schedule:
            return [self._given()]
        lag, flushes = self.selected.get(FAULTS["lag"]), []
        if lag and any(attempt.is_queued for attempt in self._clean.attempts):
            for cell in self.own.get(FAULTS["lost-request"], ()):
                commands = self._clean.statements[cell.statement - 1].commands
                if any(isinstance(command, FlushDistributed) for command in commands):
                    flushes.append(cell)
        drawn = list(dict.fromkeys(self._drawn_schedules()))[: self._options.explore]
        return [*((*(lag or ()), cell) for cell in flushes if cell in _ends(flushes)), *self._share(drawn)]

    def _drawn_schedules(self) -> Iterator[Schedule]:
        """Yield random combinations of faults for `--explore`.

        A delay or a long outage is included only if `--faults` names it.
        """
        chance, later = (random.Random(f"{name} {self._options.seed}") for name in ("explore", "recovery"))
        skipped = (Effect.LAG,) if self._options.faults else (Effect.LAG, Effect.DELAY, Effect.KILL_AFTER_WAIT)
        rows = [cells for fault, cells in self.selected.items() if cells and fault.effect not in skipped]
        rows = [cells for cells in rows if self._options.faults or not cells[0].fault.is_long]
        rows = [cells for cells in rows if not cells[0].fault.adds_client]
        lag = self.selected.get(FAULTS["lag"], [])
        messages = [cells[0].fault for cells in rows if cells[0].fault.statements is Kind.ANY]
        for _ in range(_DRAWS * self._options.explore if rows else 0):
            chosen = [chance.choice(chance.choice(rows))]
            for _ in range(chance.randrange(1, _MOST_FAULTS)):
                at_retry = [cell for cells in rows for cell in cells if cell.statement == chosen[-1].statement]
                chosen.append(chance.choice(at_retry if chance.random() < _SHARE_AT_A_RETRY else chance.choice(rows)))
            chosen.sort(key=lambda cell: cell.place)
            if messages and later.random() < _SHARE_IN_RECOVERY:
                chosen.insert(1, Injection(later.choice(messages), is_recovery=True))
            yield (*(lag if chance.random() < _SHARE_WITH_LAG else ()), *chosen)

    # --- places --------------------------------------------------------------------------------------------------

    def _reaches(self, attempt: Attempt, fault: Fault) -> bool:
        if fault.needs_replication and not attempt.paths:
            return False
        if fault.needs_quorum and not attempt.times_at(Point.BEFORE_QUORUM):
            return False
        if fault.is_late and fault.error is TimeoutExceeded and (Point.BEFORE_ASYNC_FLUSH, "") not in attempt.points:
            return False
        if fault.effect is Effect.MERGE_SOURCE and not ends_deduplicated_copy(self._clean, attempt):
            return False
        is_reached = any(can_fire(fault, *point) for point in attempt.points)
        return is_reached and _can_observe(self._clean.statement_of(attempt), fault)

    def _at_insert(self, fault: Fault, attempt: Attempt) -> Injection:
        shape = self._clean.statement_of(attempt).shape
        by_chance = (fault.needs_shards or fault.name in _AT_EVERY_BOUNDARY) and (
            self._has_new_keys or bool(attempt.random_key)
        )
        return Injection(fault, attempt.number, attempt.statement, shape, table=attempt.table, is_by_chance=by_chance)

    def _at_statement(self, fault: Fault, statement: Statement) -> Injection:
        occurrence = self._occurrences[statement]
        is_poll = statement.is_read and (occurrence > 1 or statement.shape not in self._usual_shapes)
        return Injection(
            fault, 0, statement.number, statement.shape, occurrence, statement.kind, is_by_chance=is_poll
        )

    def _in_pause(self, cell: Injection) -> Injection:
        statement = self._clean.statements[cell.statement - 1]
        place = (statement.shape, self._occurrences[statement])
        pause = min((pauses[place] for pauses in self._pauses if place in pauses), default=0.0)
        seconds = pause * cell.fault.pause_share if pause >= _SHORTEST_PAUSE_SECONDS else 0.0
        return replace(cell, seconds=seconds, is_by_chance=True)

    def _in_checkpoint(self, fault: Fault, write: Statement) -> Iterator[Injection]:
        if write.error:
            return
        changes = (change for change in write.file_changes if change.begins_rewrite == fault.is_in_rewrite)
        for skip, change in enumerate(changes):
            cell = self._at_insert(fault, write.attempts[-1]) if write.attempts else self._at_statement(fault, write)
            yield replace(cell, skip=skip, change=change, is_by_chance=not self._has_stable_files)

    def _at_turns(self, fault: Fault) -> Iterator[Injection]:
        statements, earlier, namesakes = self._clean.statements, Counter[int](), Counter[tuple[int, str]]()
        for turn in sorted(self.turns.of(fault), key=lambda turn: turn.after):
            sent = statements[max(turn.after, 1) - 1]
            if sent.error or sent.number in self.places.polls:
                continue
            cell = self._at_insert(fault, sent.attempts[-1]) if sent.attempts else self._at_statement(fault, sent)
            by_chance = cell.is_by_chance or not self.turns.is_certain(turn)
            name = turn.word or ("request" if turn.number else "idle")
            namesakes[turn.after, name] += 1
            if (count := namesakes[turn.after, name]) > 1:
                name += f".{count}"
            yield replace(cell, skip=earlier[sent.number], turn=turn, turn_name=name, is_by_chance=by_chance)
            earlier[sent.number] += 1

    def _has_queues(self) -> bool:
        if self._options.deployment == "cloud":  # with lag, each connection also reaches another server
            return True
        if any(attempt.is_queued or attempt.paths for attempt in self._clean.attempts):
            return True
        return any(isinstance(command, Mutate | PartitionCommand) for command in self._clean.commands())

    def _check(self, insert: str, positions: Sequence[int], statement: str, statements: Sequence[int]) -> None:
        for option, numbers, count, noun in (
            (insert, positions, len(self._clean.attempts), "insert"),
            (statement, statements, len(self._clean.statements), "statement"),
        ):
            if beyond := [number for number in numbers if number > count]:
                raise BadOptions(f"{option} {beyond[0]}: the program makes {counted(count, noun)}")


def tabulated(table: Mapping[Injection, Ending]) -> list[Cells]:
    groups: dict[tuple[str, Ending], list[Injection]] = defaultdict(list)
    for cell, ending in table.items():
        groups[cell.fault.name, ending].append(cell)
    rows = []
    for (fault, ending), cells in groups.items():
        inserts = tuple(cell.position for cell in cells if cell.position)
        statements = tuple(cell.statement for cell in cells if cell.statement and not cell.position)
        rows.append(Cells(fault, ending.verdict, ending.gap, inserts, statements, ending.equivalent, ending.alike))
    return rows


def _ends(cells: Sequence[Injection]) -> set[Injection]:
    """Return the first and the last cell of each shape."""
    orders: list[Iterable[Injection]] = [cells, reversed(cells)]
    return {cell for order in orders for cell in {(c.shape, bool(c.position), c.skip): c for c in order}.values()}


def _file_changes(run: Observation) -> list[int]:
    return [len(statement.file_changes) for statement in run.history.statements if not statement.is_read]


def _can_observe(statement: Statement, fault: Fault) -> bool:
    if fault.is_in_result:  # over HTTP, an error in a result is error-under-200
        return statement.has_result and (fault.error is ConnectionDropped or not statement.is_http)
    if fault.needs_sent_status:
        return statement.sends_status_early or statement.is_streamed
    return statement.is_http or not fault.needs_http


def _applies(fault: Fault, statement: Statement) -> bool:
    """Return True if the fault can fire at this statement as a whole.

    An INSERT with rows is left out, because its faults fire at its blocks.
    """
    if fault.is_at_commit:
        return any(can_fire(fault, *point) for point in statement.points)
    if fault.effect is Effect.DELAY_DDL:
        return statement.is_distributed_ddl and not statement.waits_for_all_hosts
    if fault.changes_result:
        is_open = statement.may_break if fault.effect is Effect.CUT_RESULT else statement.has_limit
        return is_open and bool(statement.reads or statement.local_reads) and not statement.refusal
    if statement.refusal and (fault.is_held or not (fault.is_before and statement.servers)):
        return False  # it ended before that point
    if statement.is_insert and statement.attempts:
        return False
    if fault.needs_replication and not statement.uses_keeper:
        return False
    if fault.waits_for_exit and statement.is_distributed_ddl and not statement.is_logged_ddl:
        return False  # later statements with ON CLUSTER wait for it
    return bool(statement.kind & fault.statements) and _can_observe(statement, fault)
