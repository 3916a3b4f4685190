"""Formats the statistics of a simulation, a replay and a shrunk run."""

from __future__ import annotations

from collections import Counter
from typing import Any

import clickhouse_sim
from clickhouse_sim.simulation.harness.report import Course, Report
from clickhouse_sim.simulation.reports.replay import Replay
from clickhouse_sim.simulation.reports.shrink import Cost, Shrinker
from clickhouse_sim.simulation.reports.verdict import Verdict
from replica.protocol.plurals import counted


def sentences(report: Course) -> list[str]:
    """Describe a run's configuration, duration and result."""
    faults = ", ".join(f"{count} × {kind}" for kind, count in report.faults.items()) or "none"
    elapsed = f"{report.simulated_seconds:,.0f} simulated seconds; faults: {faults}"
    lines = [f"Configuration: {report.configuration}", elapsed]
    if isinstance(report, Report):
        lines.append(report.summary)
    return lines


# --- a replay beside its recording -------------------------------------------------------------------------------


def other_way(again: Replay) -> str:
    """What it means that a replay is not the recording."""
    return (
        "the replay differs from the recording, so the code or one of its libraries "
        f"has changed since (recorded by {again.run.version}, this is {clickhouse_sim.__version__})"
    )


def compared_lines(again: Replay) -> list[str]:
    """For people: what was the same, or where it went another way."""
    run, events = again.run, _event_lines(again)
    if again.is_identical:
        choices = counted(again.choices, "choice")
        same = f"identical to the recording: trace hash {again.trace_hash}, verdict, {choices}"
        if events:
            return [same, "only the wording of events has changed:", *events]
        return [same]
    lines = events or ["all events match; a choice, message or disk operation between them differs"]
    if again.misfit is not None:
        lines.append(f"the tape no longer matches the code from choice {again.misfit + 1:,} on")
    compared = {
        "verdict": tuple(_briefly(each, each.ending.text) for each in (run.verdict, again.verdict)),
        "choices": (f"{len(run.draws):,}", f"{again.choices:,}"),
        "trace hash": (run.trace_hash, again.trace_hash),
    }
    return lines + [f"{what}: {was}{'' if now == was else f'; now {now}'}" for what, (was, now) in compared.items()]


def _event_lines(again: Replay) -> list[str]:
    """The first event that is another one, as it was and as it is."""
    if again.difference is None:
        return []
    number, was, now = again.difference.position + 1, again.difference.one, again.difference.other
    return [
        f"event {number:,} was {(was or 'none: the run had ended').strip()}",
        f"event {number:,} is  {(now or 'none: the run has ended').strip()}",
    ]


def compared_values(again: Replay) -> dict[str, Any]:
    """For programs: the same."""
    difference, recorded, replayed = again.difference, again.run.verdict, again.verdict
    return {
        "identical": again.is_identical,
        "choices": {"recorded": len(again.run.draws), "replayed": again.choices},
        "trace_hash": {"recorded": again.run.trace_hash, "replayed": again.trace_hash},
        "verdict": {"recorded": _briefly(recorded, recorded.ending), "replayed": _briefly(replayed, replayed.ending)},
        "first_other_event": None
        if difference is None
        else {"event": difference.position + 1, "recorded": difference.one, "replayed": difference.other},
        "first_other_choice": None if again.misfit is None else again.misfit + 1,
    }


def _briefly(verdict: Verdict, ending: str) -> str:
    return ": ".join(filter(None, (ending, verdict.property, verdict.message)))


# --- a tape that has shrunk --------------------------------------------------------------------------------------


def shrunk_lines(before: Cost, shrinker: Shrinker) -> list[str]:
    """For people: how much simpler the tape is, and what it still chooses."""
    after = shrinker.cost
    end = "the limit set by --histories" if shrinker.is_used_up else "no further reduction found"
    if shrinker.is_interrupted:
        end = "then interrupted"
    left = ", ".join(f"{count:,} × {label}" for label, count in _left(shrinker).items()) or "nothing"
    return [
        f"non-default choices: {before.chosen:,}, now {after.chosen:,}",
        f"tape length: {before.length:,}, now {after.length:,}",
        f"{counted(shrinker.played, 'simulation')}, {end}",
        f"remaining choices: {left}",
    ]


def shrunk_values(before: Cost, shrinker: Shrinker) -> dict[str, Any]:
    """For programs: the same."""
    return {
        "chosen": {"recorded": before.chosen, "shrunk": shrinker.cost.chosen},
        "choices": {"recorded": before.length, "shrunk": shrinker.cost.length},
        "histories": shrinker.played,
        "finished": not (shrinker.is_used_up or shrinker.is_interrupted),
        "still_chosen": _left(shrinker),
    }


def _left(shrinker: Shrinker) -> dict[str, int]:
    """For what the simplest tape has a choice that is not the plainest, most often first."""
    return dict(Counter(draw.label for draw in shrinker.best if draw.taken).most_common())
