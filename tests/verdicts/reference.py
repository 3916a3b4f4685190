"""The reference model's judgement: run a loader with every fault at every statement, and compare its rows.

The model imports nothing from the product. It assumes the deployment that `chsim verify` documents: one fault in a
run or an error after a lost response, a load balancer that moves to the next replica after a fault unless that would
hide an uncommitted part, and a restart after an exit with an error.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import StrEnum

from tests.verdicts.case import Case
from tests.verdicts.faults import (
    LONG_OUTAGE_ATTEMPTS,
    OUTAGE_ATTEMPTS,
    Effect,
    Fault,
    Killed,
    Sees,
    Statement,
    faults_of,
    response_to,
)
from tests.verdicts.loader import Program
from tests.verdicts.tables import REPLICAS, Refused, Settings, Tables

_MAX_STARTS = OUTAGE_ATTEMPTS + 3
_IDLE_POLLS = 2


class Truth(StrEnum):
    SAFE = "safe"
    UNSAFE = "unsafe"
    NEVER_FINISHES = "never finishes"


@dataclass(frozen=True, slots=True)
class Judgement:
    """`witness` is a run that shows the truth. `gives_up` says that a safe loader can give up at an insert."""

    truth: Truth
    witness: str = ""
    gives_up: bool = False


def judge(case: Case) -> Judgement:
    unfinished, gives_up = "", False
    for run in _runs(case):
        if wrong := run.wrong_rows():
            return Judgement(Truth.UNSAFE, f"{run}: {wrong}")
        if not run.has_finished:
            unfinished = unfinished or str(run)
        gives_up |= run.gave_up_at_insert
    return Judgement(Truth.NEVER_FINISHES, unfinished) if unfinished else Judgement(Truth.SAFE, gives_up=gives_up)


def _runs(case: Case) -> Iterator[Run]:
    yield (clean := Run(case))
    can_be_killed = case.parts["restart"] == "yes" or bool(clean.files)
    for place, statement in enumerate(clean.statements):
        for fault in faults_of(statement, case.parts["table"] == "partitioned", can_be_killed):
            yield (run := Run(case, fault, place))
            if run.tables.was_read_stale:  # otherwise less lag changes nothing
                yield from (Run(case, fault, place, lag) for lag in (0, 1, 2))


class Run:
    """A finished run with `fault` at the statement with the index `place`. It is also the program's transport.

    When the fault fires, the other replicas lack the last `lag` entries of each log, or all if it is None.
    """

    def __init__(self, case: Case, fault: Fault | None = None, place: int = 0, lag: int | None = None) -> None:
        self._case, self._fault, self._place, self._lag = case, fault, place, lag
        self.tables = Tables(case.initial_rows, case.parts["table"])
        self.statements: list[Statement] = []
        self.files: dict[str, str] = {}
        self.gave_up_at_insert = False
        self._replica = self._failures = self._refusals = self._ids = self._idle_polls = 0
        self._held: tuple[Statement, int] | None = None
        self._resent: set[str] = set()
        self.has_finished = any(self._start() for _ in range(_MAX_STARTS))

    def __str__(self) -> str:
        if self._fault is None:
            return "no fault"
        lag = "" if self._lag is None else f", lag {self._lag}"
        return f"{self._fault} at statement {self._place + 1} ({self.statements[self._place].form}){lag}"

    def wrong_rows(self) -> str:
        """Describe the wrong rows, if any. If the program never finishes, only a duplicate in `events` is wrong."""
        for table, rows in self.tables.final_rows().items():
            stored, right = Counter(rows), Counter(self._case.right_rows[table])
            missing, extra = (right - stored).total(), (stored - right).total()
            if (missing or extra) if self.has_finished else table == "events" and len(stored) < len(rows):
                return f"{table} has {missing} missing and {extra} extra rows"
        return ""

    def _start(self) -> bool:
        """Run the program once, and return True if it succeeds."""
        self._idle_polls = 0
        try:
            problem = Program(self._case.parts, self).run()
        except Killed:
            return False
        if problem is None or self._case.parts["restart"] == "no":  # a supervisor does not wait for the request
            self._release()
        if self._fault and self._fault.attempts == LONG_OUTAGE_ATTEMPTS and self._failures:
            self._failures = LONG_OUTAGE_ATTEMPTS  # it ends with the start, and an exit is the right response to it
        else:
            self.gave_up_at_insert |= problem is not None and self.statements[-1].is_insert
        return problem is None

    def send(self, sql: str, settings: Settings, timeout: float | None) -> tuple[int, str]:
        statement, fault = Statement(sql, settings, timeout), self._fault
        self.statements.append(statement)
        if self._lag == 0:
            self.tables.catch_up()
        is_due = fault and len(self.statements) > self._place and self._failures < fault.attempts
        if is_due and fault.second_code and self._failures:
            is_due = statement.form == self.statements[self._place].form
            is_due |= fault.at_any_insert and statement.is_insert
        if is_due and {242: statement.is_write, 252: statement.is_insert}.get(fault.code, True):
            return self._fail(statement, fault)
        try:
            body = self.tables.execute(sql, settings, self._replica)
        except Refused as error:
            self._refusals += 1
            if self._refusals >= OUTAGE_ATTEMPTS:  # retrying for this long is waiting
                self.tables.catch_up()
            return 400, str(error)
        if self._held and self._held[0].form == statement.form:
            self._resent |= statement.rows  # a retry may split or reorder them
            if fault.effect is Effect.AFTER_NEXT or self._held[0].rows <= self._resent:
                self._release()
        return 200, body

    def _fail(self, statement: Statement, fault: Fault) -> tuple[int, str]:
        if self._failures and fault.second_code:
            fault = Fault(Sees.ERROR, Effect.NONE, fault.second_code)
        elif self._failures:
            fault = replace(fault, effect=Effect.NONE)
        result = ""
        if fault.effect in (Effect.PART, Effect.FULL, Effect.MERGED):
            partly = fault.effect is Effect.PART
            result = self.tables.execute(statement.sql, statement.settings, self._replica, partly, waits=False)
        elif fault.effect in (Effect.UNCERTAIN, Effect.FAILED_QUORUM):
            has_ids = fault.effect is Effect.FAILED_QUORUM
            self.tables.insert_in_vain(statement.sql, statement.settings, self._replica, has_ids)
        elif fault.effect is not Effect.NONE:
            self._held = statement, self._replica
        if fault.effect is Effect.MERGED:
            self.tables.merge("stage", self._replica)
        if self._lag is not None:
            self.tables.catch_up(but_last=self._lag)
        self._failures += 1
        if fault.effect is not Effect.UNCERTAIN:
            self._replica = (self._replica + 1) % len(REPLICAS)
        return response_to(fault, result)

    def _release(self) -> None:
        if self._held:
            (statement, replica), self._held = self._held, None
            with suppress(Refused):
                self.tables.execute(statement.sql, statement.settings, replica, waits=False)

    def load(self, name: str) -> str:
        return self.files.get(name, "")

    def save(self, name: str, text: str) -> None:
        self.files[name] = text

    def unique(self) -> str:
        self._ids += 1
        return f"unique{self._ids}"

    def is_stopped(self) -> bool:
        self._idle_polls += 1
        return self._idle_polls > _IDLE_POLLS
