"""What is told of a history that was played, beyond how it ended."""

from __future__ import annotations

from collections import Counter
from typing import Any

import clickhouse_sim
from clickhouse_sim.cli.output.messages import counted
from clickhouse_sim.simulation.harness.report import Course
from clickhouse_sim.simulation.ingest.dedupe_scenario import DedupeReport
from clickhouse_sim.simulation.ingest.partition_log_scenario import PartitionLogReport
from clickhouse_sim.simulation.reports.replay import Replay
from clickhouse_sim.simulation.reports.shrink import Cost, Shrinker
from clickhouse_sim.simulation.reports.verdict import Verdict
from clickhouse_sim.simulation.runners.non_replicated import PlainReport
from clickhouse_sim.simulation.runners.registry import AnyReport


def sentences(report: AnyReport | Course) -> list[str]:
    """What was drawn, how long it took, what came of it."""
    faults = ", ".join(f"{count} × {kind}" for kind, count in report.faults.items()) or "none"
    elapsed = f"{report.simulated_seconds:,.0f} simulated seconds; faults: {faults}"
    match report:
        case DedupeReport():
            drawn = counted(report.gateways, "gateway")
            remembers = "in memory" if report.capacity is None else f"on a ledger for {report.capacity:,}"
            return [f"Drawn: {drawn}, {remembers}", elapsed, f"{counted(report.ordered, 'event')} ordered"]
        case PartitionLogReport():
            cache = "without a cache" if not report.cache_bytes else f"with caches of {report.cache_bytes:,} bytes"
            drawn = counted(report.brokers, "broker")
            return [f"Drawn: {drawn}, {cache}", elapsed, f"{counted(report.stored, 'message')} stored"]
    drawn = ", ".join(f"{kind} (weight {rate})" for kind, rate in report.rates.items()) or "no faults"
    if isinstance(report, Course):
        return [f"Drawn: {drawn}", elapsed]
    if isinstance(report, PlainReport):
        drawn = f"a window of {report.window}, {drawn}"
    return [f"Drawn: {drawn}", elapsed, f"{counted(len(report.acknowledged), 'block')} acknowledged"]


# --- a replay beside its recording -------------------------------------------------------------------------------


def other_way(again: Replay) -> str:
    """What it means that a replay is not the recording."""
    return (
        "the replay is not the recording. One tape gives one history in one program: the program, or a library that "
        f"it uses, has changed since (recorded by {again.run.version}, this is {clickhouse_sim.__version__})"
    )


def compared_lines(again: Replay) -> list[str]:
    """For people: what was the same, or where it went another way."""
    run, events = again.run, _event_lines(again)
    if again.is_identical:
        choices = counted(again.choices, "choice")
        same = f"identical to the recording: trace hash {again.trace_hash}, verdict, {choices}"
        return [same, *(["only what is told of it has changed:", *events] if events else [])]
    lines = events or ["no event is another one; a choice, a message or a disk operation between them is"]
    if again.misfit is not None:
        lines.append(f"from choice {again.misfit + 1:,} on the tape does not fit: something else is chosen there now")
    compared = {
        "verdict": (_briefly(run.verdict), _briefly(again.verdict)),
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
        f"event {number:,} was {(was or 'none: the history had ended').strip()}",
        f"event {number:,} is  {(now or 'none: the history has ended').strip()}",
    ]


def compared_values(again: Replay) -> dict[str, Any]:
    """For programs: the same."""
    difference = again.difference
    return {
        "identical": again.is_identical,
        "choices": {"recorded": len(again.run.draws), "replayed": again.choices},
        "trace_hash": {"recorded": again.run.trace_hash, "replayed": again.trace_hash},
        "verdict": {"recorded": _briefly(again.run.verdict), "replayed": _briefly(again.verdict)},
        "first_other_event": None
        if difference is None
        else {"event": difference.position + 1, "recorded": difference.one, "replayed": difference.other},
        "first_other_choice": None if again.misfit is None else again.misfit + 1,
    }


def _briefly(verdict: Verdict) -> str:
    return ": ".join(filter(None, (verdict.ending, verdict.property, verdict.message)))


# --- a tape that has shrunk --------------------------------------------------------------------------------------


def shrunk_lines(before: Cost, shrinker: Shrinker) -> list[str]:
    """For people: how much simpler the tape is, and what it still chooses."""
    after = shrinker.cost
    end = "the most that were allowed" if shrinker.is_used_up else "and nothing makes it simpler any more"
    left = ", ".join(f"{count:,} × {label}" for label, count in _left(shrinker).items()) or "nothing"
    return [
        f"choices that are not the plainest: {before.chosen:,}, now {after.chosen:,}",
        f"choices up to the last of these: {before.length:,}, now {after.length:,}",
        f"{shrinker.played:,} histories were played, {end}",
        f"still chosen: {left}",
    ]


def shrunk_values(before: Cost, shrinker: Shrinker) -> dict[str, Any]:
    """For programs: the same."""
    return {
        "chosen": {"recorded": before.chosen, "shrunk": shrinker.cost.chosen},
        "choices": {"recorded": before.length, "shrunk": shrinker.cost.length},
        "histories": shrinker.played,
        "finished": not shrinker.is_used_up,
        "still_chosen": _left(shrinker),
    }


def _left(shrinker: Shrinker) -> dict[str, int]:
    """For what the simplest tape has a choice that is not the plainest, most often first."""
    return dict(Counter(draw.label for draw in shrinker.best if draw.taken).most_common())
