"""What counts as the same history, and what is told where it is another one."""

from __future__ import annotations

from dataclasses import replace

import pytest

from clickhouse_sim.cli.output.simulation_reports import compared_lines
from clickhouse_sim.simulation.reports.replay import Replay
from clickhouse_sim.simulation.reports.run_folder import RecordedRun
from clickhouse_sim.simulation.reports.verdict import Ending, Verdict
from clickhouse_sim.simulation.world.tape import Draw
from clickhouse_sim.simulation.world.trace import Difference

BROKEN = Verdict(Ending.BROKEN, "a promise", "r1 did not keep it")
RUN = RecordedRun(3, "standard", [Draw("a", 2, 1)] * 2, ["starts", "stops"], BROKEN, "abc", "0.1.0")
SAME = Replay(RUN, BROKEN, "abc", 2, None, None)
GONE = "event 2 is  none: the run has ended"


def test_trace_hash_verdict_and_choices_make_the_same_history() -> None:
    assert SAME.is_identical
    assert compared_lines(SAME) == ["identical to the recording: trace hash abc, verdict, 2 choices"]


def test_an_event_in_other_words_is_told_and_is_the_same_history() -> None:
    reworded = replace(SAME, difference=Difference(0, "starts", "begins"))
    assert reworded.is_identical
    assert compared_lines(reworded)[2:] == ["event 1 was starts", "event 1 is  begins"]


@pytest.mark.parametrize(
    ("other", "told"),
    [
        (replace(SAME, trace_hash="abd"), "trace hash: abc; now abd"),
        (replace(SAME, choices=3), "choices: 2; now 3"),
        (
            replace(SAME, verdict=Verdict(Ending.HELD)),
            "verdict: invariant violated: a promise: r1 did not keep it; now all invariants held",
        ),
        (
            replace(SAME, verdict=replace(BROKEN, message="r2 did not")),
            "verdict: invariant violated: a promise: r1 did not keep it; "
            "now invariant violated: a promise: r2 did not",
        ),
        (replace(SAME, trace_hash="abd", difference=Difference(1, "stops", "is killed")), "event 2 is  is killed"),
        (replace(SAME, trace_hash="abd", difference=Difference(1, "stops", None)), GONE),
        (
            replace(SAME, trace_hash="abd", misfit=1),
            "the tape no longer matches the code from choice 2 on",
        ),
        (
            replace(SAME, trace_hash="abd"),
            "all events match; a choice, message or disk operation between them differs",
        ),
    ],
)
def test_anything_else_is_another_history_and_told(other: Replay, told: str) -> None:
    assert not other.is_identical
    assert told in compared_lines(other)
