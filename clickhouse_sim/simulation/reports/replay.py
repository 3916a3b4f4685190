"""Replays a recorded run from its tape and compares the results."""

from __future__ import annotations

from dataclasses import dataclass

from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.reports.run_folder import RecordedRun
from clickhouse_sim.simulation.reports.verdict import Verdict, judge
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.simulation.world.trace import Difference, first_difference


@dataclass(frozen=True, slots=True)
class Replay:
    """The result of a replay.

    `difference` is the first event (from 0) whose line in `events.log` has changed: `one` is the recorded line, and
    `other` the present one. `misfit` is the first choice (from 0) that the program requests differently than when the
    tape was recorded. Each is None if there is none.
    """

    run: RecordedRun
    verdict: Verdict
    trace_hash: str
    choices: int
    difference: Difference | None
    misfit: int | None

    @property
    def is_identical(self) -> bool:
        """Return whether the history and the verdict are the recorded ones. The text of derived events may differ."""
        recorded = self.run.verdict
        return (self.trace_hash, self.choices) == (self.run.trace_hash, len(self.run.draws)) and (
            self.verdict.ending,
            self.verdict.property,
            self.verdict.message,
        ) == (recorded.ending, recorded.property, recorded.message)


def replay(run: RecordedRun) -> Replay:
    """Play it again. Raises nothing that the history raises."""
    tape, recording = Tape.replaying(run.draws), Recording()
    verdict = judge(run.seed, run.plan, tape=tape, recording=recording)
    difference = first_difference(run.events, [str(event) for event in recording.events])
    return Replay(run, verdict, recording.trace_hash(), len(tape), difference, tape.first_mismatch)
