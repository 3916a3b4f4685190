"""Join the JSON reports of the parts of `--split` into the report of the whole verification."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from clickhouse_sim.faults.catalog import FAULTS
from clickhouse_sim.verify.coverage import EARLIER_WARNING, NO_RESTART, OTHER_PART, Cells, Verdict, verdict_of
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.report import (
    EARLIER_VERSION,
    Cause,
    MigrationFiles,
    Report,
    Run,
    Service,
    Split,
    StatementSummary,
    TableChange,
    VariantRuns,
)
from clickhouse_sim.verify.reports.text_report import report_lines
from replica.api.commands.serialization import from_record

_ADVICE = "Write each part with chsim verify --split I/N --format json"
_NOT_FIELDS = ("verdict", "exit_code", "warnings")  # only reports up to version 0.8.0 have the last
_RANKS = {name: place for place, name in enumerate(("", *FAULTS))}  # no fault, then the order of the catalog


def parse_part(name: str, data: bytes) -> Report:
    """Raises BadOptions unless the data is the intact report of one part."""
    try:
        record = json.loads(data)
        report = _report(record)
        is_intact = verdict_of(report.coverage, report.accepted) == record["verdict"]
        _add_warnings_as_gaps(report, record.get("warnings", ()))
        is_intact = is_intact and bool(list(report_lines(report)))
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
        is_intact = False
    if not is_intact:
        raise BadOptions(f"{name} is not a JSON report of this version of chsim verify. {_ADVICE}")
    if report.split is None:
        raise BadOptions(f"{name} is the report of a whole verification. {_ADVICE}")
    return report


def _report(record: dict[str, Any]) -> Report:
    report = Report(**{key: value for key, value in record.items() if key not in _NOT_FIELDS})
    report.runs, report.unjudged = ([from_record(Run, each) for each in record[key]] for key in ("runs", "unjudged"))
    report.refused, report.sent = (
        [from_record(StatementSummary, each) for each in record.get(key, ())] for key in ("refused", "sent")
    )
    report.coverage = [from_record(Cells, each) for each in record.get("coverage", ())]
    report.variants = [from_record(VariantRuns, variant) for variant in record.get("variants", ())]
    report.services = [from_record(Service, service) for service in record.get("services", ())]
    report.changes = [from_record(TableChange, change) for change in record.get("changes", ())]
    if migration := record.get("migration"):
        report.migration = from_record(MigrationFiles, migration)
    if split := record.get("split"):
        report.split = from_record(Split, split)
        if not all(type(split[key]) is int for key in ("part", "parts", "promoted")):
            raise TypeError
        if "coverage" not in record:
            _add_coverage(report, report.split.promoted)
    return report


def _add_coverage(report: Report, promoted: int) -> None:
    """Complete a report of version 0.3.0, in which each run is one cell."""
    counted = len(report.runs) - promoted
    runs = [
        replace(run, gap=run.cause.kind) if run.cause and run.verdict.exit_code == 3 else run
        for run in report.runs[:counted]
    ]
    runs += [replace(run, gap=NO_RESTART) for run in (*report.runs[counted:], *report.unjudged)]
    for run in runs:
        inserts, statements = (
            ((run.position,), ()) if run.position else ((), (run.statement,) if run.statement else ())
        )
        report.coverage.append(Cells(run.fault, run.verdict, run.gap, inserts, statements))
    report.accepted, report.stated = [NO_RESTART], [EARLIER_VERSION]
    report.set_runs(runs)


def _add_warnings_as_gaps(report: Report, warnings: Sequence[str]) -> None:
    """Complete a report up to version 0.7.0, which could pass beside a warning."""
    for warning in warnings:
        cause = Cause(
            EARLIER_WARNING, " ".join(warning.split()), "Verify again with this release, which names the gap."
        )
        report.coverage.append(Cells("", Verdict.INCONCLUSIVE, EARLIER_WARNING))
        report.runs.append(Run("", 0, Verdict.INCONCLUSIVE, "", cause, gap=EARLIER_WARNING))


def merged(parts: Mapping[str, Report]) -> Report:
    """Join the reports, which are by file name. Raises BadOptions unless they are all parts of one verification."""
    reports = [report for report, _ in _in_order(parts)]
    whole = replace(reports[0], coverage=_joined_coverage(reports), split=None, hint="")
    whole.set_runs(_joined_runs(reports))
    for name in ("notes", "assumed"):
        setattr(whole, name, list(dict.fromkeys(text for report in reports for text in getattr(report, name))))
    for name in ("executions", "starts", "executed_statements"):
        setattr(whole, name, sum(getattr(report, name) for report in reports))
    whole.services = _joined_services(reports)
    whole.why_unwatched = next((report.why_unwatched for report in reports if report.why_unwatched), "")
    whole.variants = [
        VariantRuns.of(same[0].name, same[0].description, sum(variant.executions for variant in same))
        for same in zip(*(report.variants for report in reports), strict=False)
    ]
    return whole


def _joined_coverage(reports: Sequence[Report]) -> list[Cells]:
    """Return the cells of all parts. Every part repeats the runs without faults, which count once."""
    coverage = list(reports[0].coverage)
    for report in reports[1:]:
        coverage += [cells for cells in report.coverage if cells.fault or cells not in coverage]
    return sorted((cells for cells in coverage if cells.gap != OTHER_PART), key=lambda cells: _rank(cells.fault))


def _joined_runs(reports: Sequence[Report]) -> list[Run]:
    """Return the runs of all parts, with schedules last. Those without faults count once for each cause."""
    runs = [*reports[0].runs, *reports[0].unjudged]
    for report in reports[1:]:
        causes = [run.cause for run in runs if not run.fault]
        runs += [run for run in (*report.runs, *report.unjudged) if run.fault or run.cause not in causes]
    return sorted(runs, key=_rank_of_run)


def _joined_services(reports: Sequence[Report]) -> list[Service]:
    """Return each service once. It counts as faulted if it was in any part."""
    services = [service for report in reports for service in report.services]
    services.sort(key=lambda service: (service.faulted, service.error_responses))
    return list({service.address: service for service in services}.values())


def _rank(fault: str) -> int:
    return _RANKS.get(fault, len(_RANKS))


def _rank_of_run(run: Run) -> int:
    return _rank(run.fault) + len(_RANKS) if run.schedule else _rank(run.fault)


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
