"""Join the JSON reports of the parts of `--split` into the report of the whole verification."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, TypeVar

from clickhouse_sim.faults.catalog import FAULTS
from clickhouse_sim.verify import notes
from clickhouse_sim.verify.options import BadOptions
from clickhouse_sim.verify.report import Report, Run, Split, StatementSummary
from clickhouse_sim.verify.reports.text_report import report_lines
from replica.api.commands.serialization import from_record

T = TypeVar("T")

_ADVICE = "Write each part with chsim verify --split I/N --format json"


def parse_part(name: str, data: bytes) -> Report:
    """Raises BadOptions unless the data is the intact report of one part."""
    try:
        record = json.loads(data)
        report = _report(record)
        is_intact = report.verdict == record["verdict"] and bool(list(report_lines(report)))
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
        is_intact = False
    if not is_intact:
        raise BadOptions(f"{name} is not a JSON report of this version of chsim verify. {_ADVICE}")
    if report.split is None:
        raise BadOptions(f"{name} is the report of a whole verification. {_ADVICE}")
    return report


def _report(record: dict[str, Any]) -> Report:
    report = Report(**{key: value for key, value in record.items() if key not in ("verdict", "exit_code")})
    report.runs, report.unjudged = ([from_record(Run, each) for each in record[key]] for key in ("runs", "unjudged"))
    report.refused = [from_record(StatementSummary, each) for each in record["refused"]]
    if split := record.get("split"):
        report.split = from_record(Split, split)
        if not all(type(split[key]) is int for key in ("part", "parts", "promoted")):
            raise TypeError
    return report


def merged(parts: Mapping[str, Report]) -> Report:
    """`parts` are by file name. Raises BadOptions unless they are all parts of one verification, each once."""
    ordered = _in_order(parts)
    first, restart = ordered[0][0], ordered[0][1].restart
    whole = replace(first, runs=[], unjudged=[], notes=[], untested=[], split=None, hint="")
    for report, split in ordered:
        judged = len(report.runs) - split.promoted
        whole.runs += [run for run in report.runs[:judged] if report is first or _adds_to(whole.runs, run)]
        whole.unjudged += [*report.runs[judged:], *report.unjudged]
        own = {notes.EMPTY_PART, *notes.notes_on_unjudged(report, restart=restart)}
        whole.notes += [each for each in report.notes if each not in own]
        own = {notes.OTHER_PARTS, notes.unfinished_phrase(len(report.unjudged))}
        whole.untested += [each for each in report.untested if each not in own]
    places = {name: place for place, name in enumerate(("", *FAULTS))}
    for runs in (whole.runs, whole.unjudged):
        runs.sort(key=lambda run: len(places) if run.schedule else places.get(run.fault, len(places)))
    whole.require_a_judged_fault()
    whole.notes = _distinct([*whole.notes, *notes.notes_on_unjudged(whole, restart=restart)])
    whole.untested = _distinct(whole.untested) + [notes.unfinished_phrase(len(whole.unjudged))] * bool(whole.unjudged)
    whole.assumed = _distinct(each for report, _ in ordered for each in report.assumed)
    if notes.ONE_SERVER in whole.assumed:
        whole.assumed = next(report.assumed for report, _ in ordered if notes.ONE_SERVER in report.assumed)
    return whole


def _adds_to(runs: Sequence[Run], run: Run) -> bool:
    """Every part repeats the runs without faults."""
    return bool(run.fault) or (run.cause is not None and all(run.cause != each.cause for each in runs))


def _in_order(parts: Mapping[str, Report]) -> list[tuple[Report, Split]]:
    named = [(name, report, report.split) for name, report in parts.items() if report.split]
    first_name, _, first = named[0]
    found: dict[int, str] = {}
    for name, _, split in named:
        if (split.parts, split.digest) != (first.parts, first.digest):
            raise BadOptions(
                f"{name} and {first_name} are from different verifications. Run every part with the same command, "
                "options, schema, number of parts and version of chsim"
            )
        if found.setdefault(split.part, name) != name:
            raise BadOptions(f"{name} and {found[split.part]} are both part {split.part}. Give each part once")
    if missing := next((part for part in range(1, first.parts + 1) if part not in found), 0):
        raise BadOptions(f"Part {missing} of {first.parts} is missing. Run it with --split {missing}/{first.parts}")
    return sorted(((report, split) for _, report, split in named), key=lambda each: each[1].part)


def _distinct(items: Iterable[T]) -> list[T]:
    return list(dict.fromkeys(items))
