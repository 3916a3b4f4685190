"""What a program did because of a fault, in a form that can be compared between faults and places.

`search/plan/record.py` lets two faults share their runs if their reactions are equal. An omitted reaction only costs
runs, but one that lacks a step can hide a bug. So a fault whose steps cannot be told from another's gets no reaction.

A statement's *place* is its number in the run without faults. `_Tracer` reads the statements in the order of their
arrival. A fault begins a *recovery*, which lasts until the next fault, or until the failed place has succeeded and
the program restarts or makes *progress*: it reaches a place for the first time, or one beyond the failed place. Every
statement of a recovery that is not progress is a step of the reaction. So is an exit.

The examples have a line for each statement, with its place and any fault, and then the reaction to each fault. The
changes of a step are in parentheses. All statements have the same query id and server. `test_reactions.py` runs them.

A loader resends a batch after a closed connection, but counts the rows first after status 502. The reactions differ,
so neither fault stands for the other:

    1  INSERT INTO t VALUES (1)  <- lost-request
    1  INSERT INTO t VALUES (1)
    2  INSERT INTO t VALUES (2)  <- proxy-502
    -  SELECT count() FROM t
    2  INSERT INTO t VALUES (2)
    3  INSERT INTO t VALUES (3)
    lost-request => INSERT at the failed place
    proxy-502 => SELECT at no place (text); INSERT at the failed place

A loader without a checkpoint exits, and its restart begins from the top. The first batch is only replayed, so the
reaction is the same at whichever batch the fault fires:

    1  TRUNCATE TABLE t
    2  INSERT INTO t VALUES (1)
    3  INSERT INTO t VALUES (2)  <- lost-request
       restart
    1  TRUNCATE TABLE t
    2  INSERT INTO t VALUES (1)
    3  INSERT INTO t VALUES (2)
    4  INSERT INTO t VALUES (3)
    lost-request => exit; TRUNCATE at an earlier place; INSERT at the failed place

A loader puts a failed batch at the end of its queue. The first batch comes again only after the second fault, and
either fault may have caused that:

    1  INSERT INTO t VALUES (1)  <- lost-request
    2  INSERT INTO t VALUES (2)  <- proxy-502
    1  INSERT INTO t VALUES (1)
    2  INSERT INTO t VALUES (2)
    lost-request => unknown
    proxy-502 => INSERT at an earlier place; INSERT at the failed place

Two threads meet a fault each, and both batches come again. Each thread may have retried its own. But the first may
also have dropped its batch, and the second may have repeated the whole job. Such reactions are only *presumed*:

    threads
    1  INSERT INTO t VALUES (1)  <- too-many-parts
    2  INSERT INTO t VALUES (2)  <- proxy-502
    1  INSERT INTO t VALUES (1)
    2  INSERT INTO t VALUES (2)
    too-many-parts => presumed; INSERT at the failed place
    proxy-502 => presumed; INSERT at the failed place

With threads, progress may be that of another thread. So what a start sends after a recovery, other than progress,
is also a step of its last fault.
"""

from __future__ import annotations

from typing import NamedTuple

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import Injection
from clickhouse_sim.verify.history.statements import Statement


class Step(NamedTuple):
    """A statement that the run without faults does not have at that point.

    `order` is 0 at the failed place, -1 at an earlier one, 1 at a later one, and None elsewhere. `changes` name what
    differs from the failed statement or, at another place, from the last one there. With `has_failed`, it got an
    error without a new fault, in the same start as the failed statement.
    """

    shape: str
    order: int | None = None
    changes: frozenset[str] = frozenset()
    has_failed: bool = False


EXIT, WAIT = Step("an exit"), Step("a wait until the statement succeeds")
PRESUMED = Step("steps that another fault may have caused")

Reaction = tuple[Step, ...]
"""Each step occurs once, so that the number of rounds in a loop does not matter. A restart follows `EXIT`.

One that begins with `PRESUMED` can show that a place differs from others, but not what its fault alone leads to.
"""


def reactions(seen: Observation) -> dict[Injection, Reaction]:
    """Return the reaction to each fault, unless that cannot be separated from the reaction to another."""
    tracer = _Tracer(seen)
    for statement in seen.history.statements:
        tracer.read(statement)
    return tracer.finish()


class _Tracer:
    """Assigns each statement of a run to the fault that caused it. A fault is identified by its failed statement."""

    def __init__(self, seen: Observation) -> None:
        self._seen = seen
        self._hits = {hit.statement: hit for hit in seen.hits}

        # The result so far. A delay that the program has waited for begins with WAIT.
        self._steps: dict[Statement, list[Step]] = {failed: [] for failed in self._hits}
        for hit in seen.hits:
            if hit.injection in seen.history.outwaited:
                self._steps[hit.statement].append(WAIT)
        self._ambiguous: set[Statement] = set()  # the faults that get no reaction
        self._presumed: set[Statement] = set()
        self._has_threads = seen.conditions.statements.is_concurrent

        # Where the program is. All statements without a place share the number 0.
        self._last_sent: dict[int, Statement] = {}  # by place, without 0
        self._unresolved: dict[int, Statement] = {}  # by place: the last fault there, until a later success there
        self._last_fault: Statement | None = None
        self._recovering_from: Statement | None = None  # `_last_fault` during its recovery, and otherwise None

    def read(self, statement: Statement) -> None:
        """Take the next statement. The first steps judge it by the state before it, and the last two update that."""
        self._add_exit_before(statement)
        if failed := self._retried_by_thread(statement):
            is_progress = False
        else:
            failed, is_progress = self._cause(statement), self._is_progress(statement)
            self._ambiguous.update(self._ambiguous_faults(statement, is_progress=is_progress))
        if failed and not is_progress and not self._is_replayed(statement, failed):
            self._add(failed, self._step(statement, failed))
        self._end_recovery(statement, is_progress=is_progress)
        self._remember(statement)

    def finish(self) -> dict[Injection, Reaction]:
        """Return the reactions. If the program has ended with an error, that is a step after the last fault."""
        if self._last_fault and self._seen.exit.status:
            self._add(self._last_fault, EXIT)
        for failed in self._presumed:
            self._steps[failed].insert(0, PRESUMED)
        return {
            hit.injection: tuple(dict.fromkeys(self._steps[failed]))
            for failed, hit in self._hits.items()
            if failed not in self._ambiguous
        }

    def _add(self, failed: Statement, step: Step) -> None:
        """Add a step. Unless it is a retry, it may also come from a thread whose write failed earlier."""
        self._steps[failed].append(step)
        if self._has_threads and step.order != 0:
            for earlier in self._hits:
                if earlier.start == failed.start and earlier.number < failed.number and not earlier.is_read:
                    self._presumed.update((earlier, failed))

    def _add_exit_before(self, statement: Statement) -> None:
        """Assign a restart to the last fault, even if its recovery seemed to be over."""
        if self._last_fault and statement.start > self._last_fault.start:
            self._add(self._last_fault, EXIT)

    def _retried_by_thread(self, statement: Statement) -> Statement | None:
        """Return the fault that a concurrent program retries. Other threads may have met later faults meanwhile."""
        failed = self._unresolved.get(statement.usual_number)
        if self._has_threads and failed and failed.start == statement.start:
            return failed
        return None

    def _cause(self, statement: Statement) -> Statement | None:
        """Return the fault that the statement is a step of, unless it is progress."""
        failed, last = self._recovering_from, self._last_fault
        if self._is_routine(statement):
            return None if failed and failed.is_insert else failed
        if self._has_threads and last and last.start == statement.start:
            return last
        return failed

    def _is_routine(self, statement: Statement) -> bool:
        """Return True for a usual read that tells a thread nothing about an insert, such as DESCRIBE.

        Every thread sends these, so their order varies between runs.
        """
        is_usual_read = statement.is_read and bool(statement.usual_number)
        return self._has_threads and is_usual_read and not statement.sees_data

    def _is_progress(self, statement: Statement) -> bool:
        """Return True if the statement is the first at its place, or is beyond the place of the last fault."""
        place = statement.usual_number
        if not place:
            return False
        if place not in self._last_sent:
            return True
        if self._has_threads and not statement.is_read and self._last_sent[place].start == statement.start:
            return False  # another thread had been there already
        return self._last_fault is not None and place > self._last_fault.usual_number

    def _ambiguous_faults(self, statement: Statement, *, is_progress: bool) -> list[Statement]:
        """Return the faults that may or may not have caused the statement."""
        if self._has_threads and not is_progress:
            overlapping = self._overlapping_faults()
            if len(overlapping) > 1:  # it can come from any of their threads
                return [failed for failed in overlapping if not (failed.is_insert and self._is_routine(statement))]
        return self._overtaken_fault(statement)

    def _overlapping_faults(self) -> list[Statement]:
        """Return the unresolved faults of the start that met the last one."""
        last = self._last_fault
        return [failed for failed in self._open_failures() if last and failed.start == last.start]

    def _open_failures(self) -> list[Statement]:
        """Return the unresolved faults, except for outwaited delays and for reads before the threads began."""
        first_threaded = self._seen.conditions.statements.first_threaded
        return [
            failed
            for place, failed in self._unresolved.items()
            if WAIT not in self._steps[failed] and not (failed.is_read and place < first_threaded)
        ]

    def _overtaken_fault(self, statement: Statement) -> list[Statement]:
        """Return the fault at the statement's place if a later fault came before this retry."""
        failed = self._unresolved.get(statement.usual_number)
        if failed is None or failed is self._last_fault:
            return []
        if failed.is_read and failed.start != statement.start:
            return []  # a new process repeats a read whether or not it had failed
        return [failed]

    def _is_replayed(self, statement: Statement, failed: Statement) -> bool:
        """Return True for an earlier batch that a restart without a checkpoint sends again.

        Every restart does that, and the reaction at the first batch would differ from the others only in this step.
        """
        if self._seen.exit.has_used_state:
            return False
        return statement.is_insert and statement.start > failed.start and _order(failed, statement) == -1

    def _step(self, statement: Statement, failed: Statement) -> Step:
        """Describe a statement of the recovery from a fault."""
        earlier = failed
        if statement.usual_number != failed.usual_number:
            earlier = self._last_sent.get(statement.usual_number, failed)
        changes = _changes(earlier, statement, self._hits[failed].next_server)
        has_failed = bool(statement.error) and statement not in self._hits and statement.start == failed.start
        return Step(statement.shape, _order(failed, statement), changes, has_failed)

    def _end_recovery(self, statement: Statement, *, is_progress: bool) -> None:
        """End the recovery once the failed place has succeeded, and the program makes progress or has restarted."""
        if not statement.error:
            self._unresolved.pop(statement.usual_number, None)
        failed = self._recovering_from
        if failed is None or failed.usual_number in self._unresolved:
            return
        if is_progress or statement.start > failed.start:
            self._recovering_from = None

    def _remember(self, statement: Statement) -> None:
        """Record the statement at its place. If a fault hit it, begin a recovery."""
        if statement.usual_number:
            self._last_sent[statement.usual_number] = statement
        if statement in self._hits:
            self._last_fault = self._recovering_from = statement
            self._unresolved[statement.usual_number] = statement
            if self._has_threads and len(failures := self._open_failures()) > 1:
                self._presumed.update(failures)


def _order(failed: Statement, statement: Statement) -> int | None:
    """Return the `Step.order` of a statement."""
    if not statement.usual_number:
        return None
    return (statement.usual_number > failed.usual_number) - (statement.usual_number < failed.usual_number)


def _changes(earlier: Statement, statement: Statement, next_server: str) -> frozenset[str]:
    """Name what differs between two statements. A token replaces the hash of the rows, so it hides their values."""
    before, after = earlier.facts.settings, statement.facts.settings
    changes = {name for name in {*before, *after} if before.get(name) != after.get(name)}
    for one, other in zip(earlier.attempts, statement.attempts, strict=False):
        if len(one.block) != len(other.block) or one.block.column_names != other.block.column_names:
            changes.add("rows")
        elif not one.token:
            changes.update(f"column {name}" for name in one.values if one.values[name] != other.values[name])
    is_same = {
        "text": statement.sql == earlier.sql,
        "tables": earlier.facts.tables == statement.facts.tables,
        "query id": bool(statement.query_id) and statement.query_id == earlier.query_id,
        "server": statement.replica == next_server or bool(statement.connection),  # Cloud chooses for each
    }
    return frozenset(changes | {name for name, same in is_same.items() if not same})
