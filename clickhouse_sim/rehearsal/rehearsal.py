"""What the rehearsals of a table and of a database share: their phases, their report and their verdicts.

A rehearsal loads a snapshot into the simulator, and runs it without and with the steps of an intervention. A cure
counts only if the run without them shows every symptom of the real cluster. Otherwise the model lacks a cause, such
as state in a server's memory, and loading the snapshot would be mistaken for the cure.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Generic, Protocol, TypeVar

from clickhouse_sim.inspector.diagnosis.remedies.steps import Step
from clickhouse_sim.rehearsal.safety import Safety
from clickhouse_sim.rehearsal.statements import NotRehearsed
from clickhouse_sim.simulation.world.loop import SimulationError
from clickhouse_sim.simulation.world.tape import Tape
from coordinator.api import CoordinationError
from replica.api.errors import ClickHouseError, NotImplementedInModel

# A snapshot with inconsistent znodes or definitions causes these, so they end a rehearsal without a verdict.
CANNOT_SIMULATE = (ClickHouseError, CoordinationError, SimulationError, OSError)
NO_REMEDY = "There is no safe remedy to propose. Give statements with --sql."


class Verdict(StrEnum):
    """From the worst to the best."""

    HARMFUL = "rows-lost-or-duplicated"
    NOT_CURED = "not-cured"
    NONE = "no-verdict"
    INCONCLUSIVE = "inconclusive"
    CURED = "cured"

    @property
    def exit_code(self) -> int:
        return {Verdict.CURED: 0, Verdict.NONE: 3, Verdict.INCONCLUSIVE: 3}.get(self, 1)


class Run(Protocol):
    """The result of one seed."""

    @property
    def verdict(self) -> Verdict: ...


R = TypeVar("R", bound=Run)


def worst_of(runs: Iterable[R]) -> R:
    return min(runs, key=lambda run: list(Verdict).index(run.verdict))


@dataclass(slots=True)
class Report(Generic[R]):
    """The result for the table or database `name`. `reasons` explain a missing or inconclusive verdict.

    `without` and `with_steps` are the worst runs among the seeds.
    """

    name: str
    zookeeper_path: str
    steps: list[Step]
    seeds: int
    verdict: Verdict = Verdict.NONE
    reasons: list[str] = field(default_factory=list)
    is_reproduced: bool = False
    without: R | None = None
    with_steps: R | None = None
    safety: Safety = field(default_factory=Safety)


ReportT = TypeVar("ReportT", bound=Report[Any])


class Rehearsal(ABC, Generic[ReportT]):
    """One table or database of a diagnosis. It only reads the snapshot."""

    def run(self, steps: Sequence[Step], seeds: int, confirmed: Collection[str] = ()) -> ReportT:
        """Rehearse the steps with each seed. `confirmed` has the kinds or labels of facts that are known to hold."""
        report = self._new_report(steps, seeds)
        report.reasons = list(self._unloadable())
        by_runs = Safety(None, report.reasons)
        if not report.reasons:
            try:
                by_runs = self._compare(report, confirmed)
            except CANNOT_SIMULATE as error:
                report = self._new_report(steps, seeds)  # the runs so far must not leave a verdict behind
                report.reasons = [self._why_not_simulated(error)]
                by_runs = Safety(None, report.reasons)
        if steps:
            report.safety = self._safety(report, by_runs)
        # Exit code 0 tells a script to run the steps, so ending the stall is not enough.
        if report.verdict is Verdict.CURED and not report.safety.is_safe:
            report.verdict, report.reasons = Verdict.INCONCLUSIVE, list(report.safety.reasons)
        return report

    @abstractmethod
    def proposed_steps(self) -> list[Step]:
        """Return the inspector's remedy, which is rehearsed unless the user gives statements."""

    @abstractmethod
    def _new_report(self, steps: Sequence[Step], seeds: int) -> ReportT:
        """Return a report without runs or a verdict."""

    @abstractmethod
    def _unloadable(self) -> Iterator[str]:
        """Yield the reasons why the model cannot represent the snapshot."""

    @abstractmethod
    def _compare(self, report: ReportT, confirmed: Collection[str]) -> Safety:
        """Fill in the runs and the verdict, and return what the runs show about safety."""

    @abstractmethod
    def _why_not_simulated(self, error: Exception) -> str:
        """Return the reason to report if `_compare` raises one of `CANNOT_SIMULATE`."""

    @abstractmethod
    def _safety(self, report: ReportT, by_runs: Safety) -> Safety:
        """Combine what the runs show with the rule of `chsim check`."""


class Operator:
    """Executes the steps in one run. Create it first in the simulated loop, so that it sees every error.

    `obstacles` say why the run proves nothing about the real cluster. An error of the types `step_errors` is a result
    instead: `failed_step` then has its text, and `failed_number` the number of the step.
    """

    def __init__(self, tape: Tape, step_errors: tuple[type[Exception], ...]) -> None:
        self.obstacles: list[str] = []
        self.failed_step = ""
        self.failed_number = 0
        self._tape = tape
        self._step_errors = step_errors
        asyncio.get_running_loop().set_exception_handler(self._note_bug)

    async def execute(self, steps: Sequence[Step], execute_step: Callable[[Step], Awaitable[None]]) -> None:
        """Wait for a time that the seed decides, then execute the steps until one fails or cannot be rehearsed."""
        await asyncio.sleep(self._tape.choose("pause of the operator", range(1, 20)))
        for number, step in enumerate(steps, 1):
            try:
                await execute_step(step)
            except (NotRehearsed, NotImplementedInModel) as reason:
                self.obstacles.append(f"Step {number} cannot be rehearsed: {str(reason).rstrip('.')}.")
                return
            except self._step_errors as error:
                self.failed_step, self.failed_number = f"Step {number} failed: {error}", number
                return

    def _note_bug(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        # Inconsistent znodes cause ClickHouse's own errors. Any other exception is a fault of the model.
        if (error := context.get("exception")) and not isinstance(error, ClickHouseError):
            bug = f"The model failed with {error!r}. Please report this with the snapshot."
            if bug not in self.obstacles:
                self.obstacles.append(bug)
