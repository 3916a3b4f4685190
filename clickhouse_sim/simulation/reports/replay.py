"""Replays a recorded run from its tape and compares the results."""

from __future__ import annotations

from dataclasses import dataclass

from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.model.standard_table import TABLE
from clickhouse_sim.simulation.reports.run_folder import RecordedRun
from clickhouse_sim.simulation.reports.verdict import Verdict, judge
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.simulation.world.trace import Difference, first_difference


@dataclass(frozen=True, slots=True)
class Replay:
    """What came of a run when it was played again.

    `difference` is the first event (from 0) whose line in `events.log` is another one now: `one` the recorded line,
    `other` the present one. `misfit` is the first choice (from 0) that the program asks for otherwise than it did
    when the tape was recorded. Both are None where there is no such thing.
    """

    run: RecordedRun
    verdict: Verdict
    trace_hash: str
    choices: int
    difference: Difference | None
    misfit: int | None

    @property
    def is_identical(self) -> bool:
        """Whether it was the recorded history with the recorded verdict, in whatever words its events are told."""
        recorded = self.run.verdict
        return (self.trace_hash, self.choices) == (self.run.trace_hash, len(self.run.draws)) and (
            self.verdict.ending,
            self.verdict.property,
            self.verdict.message,
        ) == (recorded.ending, recorded.property, recorded.message)


def replay(run: RecordedRun) -> Replay:
    """Play it again. Raises nothing that the history raises."""
    tape, recording = Tape.replaying(run.draws), Recording(TABLE)
    verdict = judge(run.seed, run.plan, tape=tape, recording=recording)
    difference = first_difference(run.events, [str(event) for event in recording.events])
    return Replay(run, verdict, recording.trace_hash(), len(tape), difference, tape.first_mismatch)
