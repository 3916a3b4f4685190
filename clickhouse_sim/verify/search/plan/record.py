"""Record the reactions that runs have shown, and find the cells that they make alike.

A fault is a situation, which is what happens to the statement, and a signal, which is what the program receives. The
tables depend only on the situation and on what the program does next.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Mapping, Sequence
from itertools import groupby, takewhile
from typing import NamedTuple

from clickhouse_sim.faults.catalog import Effect, Kind
from clickhouse_sim.verify.history.places import Places
from clickhouse_sim.verify.history.reactions import EXIT, PRESUMED, WAIT, Reaction
from clickhouse_sim.verify.history.schedule import Injection, Place
from clickhouse_sim.verify.history.statements import History, Statement
from replica.api.fault_points import ConnectionDropped, Point

_BEFORE, _AFTER = Point.INSERT_RECEIVED, Point.BEFORE_RESPONSE


class Signal(NamedTuple):
    """With `lasts`, the program also receives it for its retries, which it may limit for only some errors."""

    name: str
    lasts: bool = False


class Situation(NamedTuple):
    """With `ends_query`, the server stops waiting for a change, or keeps only the rows of a queued insert."""

    point: Point
    lasts: bool = False
    is_late: bool = False
    ends_query: bool = False


class Record:
    """`clean` is the run without faults. `restarts` is True if the user has said that the program is restarted.

    The places of one site may belong to different threads. Such a place takes its site's reaction to a signal only
    if it has received that signal too, and its presumed reaction is the same.
    """

    def __init__(self, clean: History, places: Places, *, restarts: bool) -> None:
        self._clean = clean
        self._places = places
        self._restarts = restarts
        self._loops = _loops(clean)
        self._last_write = max((sent.number for sent in clean.statements if not sent.is_read), default=0)
        self._last_batches = _last_batches(clean.statements[: self._last_write], self._loops)
        self._idle_reads = _idle_reads(clean)
        self._reads_tables = any(statement.sees_data for statement in clean.statements)
        self._at_places: dict[Signal, dict[Place, Reaction]] = defaultdict(dict)
        self._at_sites: dict[tuple[Signal, Hashable], Reaction] = {}
        self._presumed: dict[tuple[Signal, Place], Reaction] = {}

    def add(self, reactions: Mapping[Injection, Reaction]) -> None:
        """Record the reactions that runs have shown.

        Only those to statements without effect count, so that the signal alone explains a difference.
        """
        for cell, reaction in reactions.items():
            if cell.fault.name == "session-lost-before-commit" and not cell.skip and cell.position:
                self._note(cell, self.signal(cell), reaction)  # no other fault has that signal without an effect
            if self.is_probe(cell) or (cell.fault.effect is Effect.DELAY and cell.fault.is_before):
                self._note(cell, self.signal(cell), reaction)
                retry = self.retry_in_last_batch(cell)
                if cell.fault.lasts and retry and _until_exit(reaction) == retry:
                    self._note(cell, Signal(self.signal(cell).name), retry)

    def _note(self, cell: Injection, signal: Signal, reaction: Reaction) -> None:
        if not self.is_traceable(cell):
            return
        if reaction[:1] == (PRESUMED,):
            self._presumed.setdefault((signal, cell.place), reaction[1:])
        else:
            self._at_places[signal].setdefault(cell.place, reaction)
            self._at_sites.setdefault((signal, self.site(cell)), reaction)

    def is_threaded(self, cell: Injection) -> bool:
        return cell.statement in self._places.threaded

    def is_traceable(self, cell: Injection) -> bool:
        """Return False if another thread's statement could be taken for the retry of this one."""
        if not self.is_threaded(cell):
            return True
        return cell.place in self._places.unique and not self._clean.statements[cell.statement - 1].is_read

    def retry_in_last_batch(self, cell: Injection) -> Reaction:
        """Return the reaction to a closed connection if it is one retry, and the cell is in a loop's last batch.

        That site has a single place, so each signal takes a run. An outage saves one: if the program meets it with
        nothing but this retry, it has also shown its reaction to the first error.
        """
        closed = self._closed(cell) or ()
        is_retry = [step.order for step in closed] == [0]
        return closed if is_retry and cell.statement in self._last_batches else ()

    def _closed(self, cell: Injection) -> Reaction | None:
        """Return the reaction to a closed connection. Among threads, every signal tells places apart instead."""
        if self.is_threaded(cell):
            return None
        return self._at_places[Signal(ConnectionDropped.__name__)].get(cell.place)

    def is_probe(self, cell: Injection) -> bool:
        fault = cell.fault
        return fault.effect is Effect.FAIL and fault.is_before and not (fault.is_late or fault.is_long)

    def site(self, cell: Injection) -> Hashable:
        """Return a key that is equal for the places whose errors the same code probably handles.

        A closed connection is tried at each place. A loop's last batch is apart from the others whatever its size,
        because a final flush often has its own code. So are the reads after the last write.
        """
        ending = cell.statement in self._last_batches, cell.statement > self._last_write
        return self._loops[cell.statement], ending, cell.table, self._closed(cell)

    def signal(self, cell: Injection) -> Signal:
        fault, statement = cell.fault, self._clean.statements[cell.statement - 1]
        if fault.effect is not Effect.DELAY:
            return Signal(fault.error.__name__, fault.lasts)
        if fault.is_long:
            return Signal("long silence")
        is_silent = fault.is_before or (statement.is_http and not statement.sends_status_early)
        return Signal("silence" if is_silent else "progress without a result")

    def reaction(self, cell: Injection, signal: Signal) -> Reaction | None:
        """Return the reaction at the cell's place, or else at another of its site."""
        at_site = self._at_sites.get((signal, self.site(cell)))
        if self.is_threaded(cell) and at_site != self._presumed.get((signal, cell.place)):
            at_site = None
        return self._at_places[signal].get(cell.place, at_site)

    def needs_probe(self, cell: Injection) -> bool:
        """Return True if the cell can show a reaction that its site lacks."""
        is_known = (self.signal(cell), self.site(cell)) in self._at_sites or self.outcome_key(cell) is not None
        return self.is_probe(cell) and self.is_traceable(cell) and not is_known

    def only_exits(self, cell: Injection) -> bool:
        """Return True if the signal ends the program at once, also where an outage meets its restart."""
        signal = Signal(self.signal(cell).name)
        match self.reaction(cell, signal):
            case (first, restart, *_) if first == EXIT and restart.order is not None:
                statements, known = self._clean.statements, self._at_places[signal].items()
                shapes = (restart.shape, statements[0].shape)
                again = [found for (number, _), found in known if statements[number - 1].shape in shapes]
                is_only_table = not cell.fault.statements
                return is_only_table or (bool(again) and all(found[:1] == (EXIT,) for found in again))
        return False

    def exits(self, cell: Injection) -> bool:
        return self.only_exits(cell) or EXIT in (self.reaction(cell, self.signal(cell)) or ())

    def outcome_key(self, cell: Injection) -> Hashable | None:
        """Return a value that cells share if they must end alike, or None if only a run can show that."""
        fault = cell.fault
        if fault.is_long and fault.effect is not Effect.DELAY:
            return None
        if fault.effect in (Effect.KILL_AFTER_WAIT, Effect.SOURCE_OUTAGE):
            return self._key_of_long_wait(cell)
        if fault.hits_source:
            return None
        # Nothing happens during idle reads, so it does not matter at which of them the program ends.
        if fault.ends_program and fault.is_before and len(self._clean.statements[cell.statement - 1].attempts) < 2:
            return fault.effect, self._idle_reads.get(cell.statement, cell.statement)
        if fault.ends_program and cell.statement in self._idle_reads:
            return fault, self._idle_reads[cell.statement]
        if fault.effect is Effect.LOSE_SESSION and cell.position:
            return self._key_of_lost_session(cell)
        if fault.effect not in (Effect.FAIL, Effect.DELAY) or fault.is_in_result:
            return None
        situation, signal = self._situation(cell), self.signal(cell)
        if signal.lasts and self.only_exits(cell):  # the outage is that exit, repeated
            situation, signal = situation._replace(lasts=False), Signal(signal.name)
        if (reaction := self.reaction(cell, signal)) is None:
            return None
        if reaction == (WAIT,):
            return cell.place, signal
        return cell.place, cell.skip, situation, reaction, self._gives_up(cell)

    def _gives_up(self, cell: Injection) -> bool:
        return cell.fault.needs_retry and bool(cell.position) and not self._restarts and self.exits(cell)

    def _key_of_lost_session(self, cell: Injection) -> Hashable | None:
        """Unless something reads its uncertain part, the insert just ends before or after that part."""
        reaction, attempt = self.reaction(cell, self.signal(cell)), self._clean.attempts[cell.position - 1]
        is_applied = not cell.fault.leaves_uncertain_part
        if reaction is None or (is_applied and (attempt.has_quorum or not cell.skip)):
            return None
        if any(step.order is None and step != EXIT for step in reaction):
            return None  # the recovery may read the part, and then depend on it
        stored = cell.skip + is_applied
        if self._reads_tables and not is_applied:
            skip, point = cell.skip, Point.BEFORE_COMMIT
        elif stored == 0:
            skip, point = 0, _BEFORE
        elif stored == attempt.times_at(Point.AFTER_COMMIT):
            skip, point = 0, _AFTER
        else:
            skip, point = stored - 1, Point.BETWEEN_PARTITIONS
        return cell.place, skip, Situation(point), reaction, self._gives_up(cell)

    def _key_of_long_wait(self, cell: Injection) -> Hashable | None:
        """Return a key that is equal for the cells that can share one run with a long wait, or None.

        The batches of a loop share these runs. The shorter kills and errors still run at each of them.
        """
        if self.is_threaded(cell):
            return None
        is_last = cell.statement in self._last_batches or cell.statement > self._last_write
        turn = cell.turn and (cell.turn.service, bool(cell.turn.after), cell.turn.number, cell.turn.endpoint)
        return cell.fault, self._loops[cell.statement], cell.table, is_last, turn

    def _situation(self, cell: Injection) -> Situation:
        fault = cell.fault
        point = fault.point or _AFTER
        attempt = self._clean.attempts[cell.position - 1] if cell.position else None
        # By then, another shard may have its rows, or the program its response.
        if point is Point.BEFORE_WRITE and not (attempt and (attempt.routes or attempt.is_unconfirmed)):
            point = _BEFORE
        continues = fault.is_late or (cell.kind is Kind.CHANGE and point is _AFTER)
        return Situation(point, fault.lasts, fault.is_late, continues and fault.ends_query)


def _until_exit(reaction: Reaction) -> Reaction:
    """Return the steps before any exit, as if none had failed."""
    steps = takewhile(lambda step: step != EXIT, reaction)
    return tuple(dict.fromkeys(step._replace(has_failed=False) for step in steps))


def _idle_reads(clean: History) -> dict[int, int]:
    """Map each read that sees no data, as in a handshake, to the next other statement."""
    found, following = {}, 0
    for statement in reversed(clean.statements):
        if statement.is_read and not statement.sees_data:
            found[statement.number] = following
        else:
            following = statement.number
    return found


def _loops(clean: History) -> dict[int, int]:
    """Map each statement to the first one of its shape that follows or precedes the same other shape.

    The batches of a loop thus belong together, and a TRUNCATE before the loop is apart from one after it.
    """
    series = [list(group) for _, group in groupby(clean.statements, lambda statement: statement.shape)]
    shapes = ["", *(group[0].shape for group in series), ""]
    following: dict[tuple[str, str], int] = {}  # by a shape and its neighbor
    preceding: dict[tuple[str, str], int] = {}
    loops: dict[int, int] = {}
    for group, before, shape, after in zip(series, shapes, shapes[1:], shapes[2:], strict=False):
        first = following.get((shape, before)) or preceding.get((shape, after)) or group[0].number
        following[shape, before] = preceding[shape, after] = first
        loops |= {statement.number: first for statement in group}
    return loops


def _last_batches(statements: Sequence[Statement], loops: Mapping[int, int]) -> set[int]:
    """Return the last statement of each loop for each table, unless it is the only one."""
    numbers: dict[tuple[int, str], list[int]] = defaultdict(list)
    for statement in statements:
        table = statement.attempts[0].table if statement.attempts else ""
        numbers[loops[statement.number], table].append(statement.number)
    return {batches[-1] for batches in numbers.values() if len(batches) > 1}
