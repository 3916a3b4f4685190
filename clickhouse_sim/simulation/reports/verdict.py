"""Classifies the result of a run and maps it to an exit code."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import StrEnum

from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.report import Course
from clickhouse_sim.simulation.model.errors import DidNotConverge, ScenarioError, WrongRows
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.properties.no_unhandled_exception import NAME as NO_UNHANDLED_EXCEPTION
from clickhouse_sim.simulation.runners.registry import AnyPlan
from clickhouse_sim.simulation.runners.runner import simulate
from clickhouse_sim.simulation.world.loop import SimulationError
from clickhouse_sim.simulation.world.tape import Tape


class Ending(StrEnum):
    """How a run ends. Only a scenario can have `WRONG_ROWS`, which violate no invariant."""

    HELD = "held"
    BROKEN = "broken"
    UNDECIDED = "undecided"
    DID_NOT_CONVERGE = "did not converge"
    WRONG_ROWS = "rows lost or duplicated"

    @property
    def text(self) -> str:
        """The ending as a line of output; JSON has its value."""
        return {Ending.HELD: "all invariants held", Ending.BROKEN: "invariant violated"}.get(self, self.value)

    @property
    def exit_code(self) -> int:
        return 1 if self is Ending.WRONG_ROWS else list(Ending).index(self)


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of a run. `property` and `message` describe the violation, and are empty without one.

    `report` is a `Report` if all invariants held. If a recorded run failed, it covers the time until then.
    """

    ending: Ending
    property: str = ""
    message: str = ""
    report: Course | None = None

    def failure_text(self) -> str:
        """Return the invariant's name and the evidence; "" if all invariants held."""
        return ": ".join(filter(None, (self.property, self.message)))

    def is_same_failure(self, other: Verdict) -> bool:
        """Whether both fail in the same way: the same property, whatever the evidence."""
        return self.ending is not Ending.HELD and (self.ending, self.property) == (other.ending, other.property)


def judge(seed: int, plan: AnyPlan, *, tape: Tape | None = None, recording: Recording | None = None) -> Verdict:
    """Run a seed, or replay the tape, and return the verdict. An exception of the run becomes a verdict too."""
    return judged(lambda: simulate(seed, plan, tape=tape, recording=recording), recording)


def judged(run: Callable[[], Course | None], recording: Recording | None) -> Verdict:
    """Call `run` and return the verdict. Raises ScenarioError, which is a mistake in the user's input."""
    try:
        verdict = Verdict(Ending.HELD, report=run())
    except ScenarioError:
        raise
    except WrongRows as problem:
        return Verdict(Ending.WRONG_ROWS, message=str(problem))
    except Exception as problem:
        verdict = _verdict_on(_innermost(problem))
    if recording is not None and verdict.ending is not Ending.HELD:
        recording.break_property(verdict.property or verdict.ending, verdict.message)
        return replace(verdict, report=recording.course())
    return verdict


def _verdict_on(problem: Exception) -> Verdict:
    match problem:
        case PropertyBroken():
            return Verdict(Ending.BROKEN, problem.property, str(problem))
        case DidNotConverge():
            return Verdict(Ending.DID_NOT_CONVERGE, message=str(problem))
        case SimulationError():
            return Verdict(Ending.UNDECIDED, message=f"{type(problem).__name__}: {problem}")
    return Verdict(Ending.BROKEN, NO_UNHANDLED_EXCEPTION, f"{type(problem).__name__}: {problem}")


def _innermost(problem: Exception) -> Exception:
    """Return the first exception of a group, because only the first failure of a run counts."""
    while isinstance(problem, ExceptionGroup):
        problem = problem.exceptions[0]
    return problem
