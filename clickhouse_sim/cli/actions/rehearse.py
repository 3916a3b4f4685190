"""Implementation of `chsim rehearse`."""

from __future__ import annotations

import shlex
from dataclasses import dataclass
from pathlib import Path

import click

from clickhouse_sim.cli.actions.origin import Origin
from clickhouse_sim.cli.output.messages import narrate, reporting_if_slow
from clickhouse_sim.cli.output.rehearsals import headline, print_database_rehearsal, print_rehearsal, summary
from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.findings import Finding
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step
from clickhouse_sim.inspector.sources.capture import Detail
from clickhouse_sim.rehearsal.database import DatabaseRehearsal
from clickhouse_sim.rehearsal.facts import Unknown
from clickhouse_sim.rehearsal.rehearsal import Rehearsal, ReportT, Verdict
from clickhouse_sim.rehearsal.requested_steps import (
    BadRequest,
    StepRequest,
    database_steps,
    split_statements,
    table_steps,
    unshared_steps,
)
from clickhouse_sim.rehearsal.selection import select
from clickhouse_sim.rehearsal.table import TableRehearsal, TableReport, unshared_report
from clickhouse_sim.simulation.reports.story import story_page
from replica.api.errors import UnknownTable


@dataclass(frozen=True, slots=True)
class Request:
    """The fields are named after the options."""

    table: str | None
    sql: str | None
    replica: str | None
    start: tuple[str, ...]
    seeds: int
    stuck_after: float
    confirm: tuple[str, ...] = ()
    details: bool = False


def run_rehearsal(request: Request, origin: Origin, html: Path | None, *, as_json: bool) -> int:
    """Rehearse the table or database that the request selects, and return the exit code. Raises click.UsageError."""
    _check_options(request, html)

    def diagnose(scope: str | None, detail: Detail) -> Diagnosis:
        return Diagnosis(origin.capture(scope, detail), request.stuck_after)

    try:
        statements = [] if request.sql is None else split_statements(request.sql)
        steps = StepRequest(statements, request.replica, request.start, request.confirm)
        return _rehearse(select(request.table, diagnose, narrate), steps, request, html, as_json=as_json).exit_code
    except BadRequest as error:
        raise click.UsageError(str(error)) from None
    except UnknownTable as error:  # exit code 1 would read as a verdict
        raise click.UsageError(f"There are {error.message}.") from None


def _rehearse(
    chosen: TableRehearsal | DatabaseRehearsal | Finding,
    steps: StepRequest,
    request: Request,
    html: Path | None,
    *,
    as_json: bool,
) -> Verdict:
    """Run the rehearsal and print its report."""
    if isinstance(chosen, DatabaseRehearsal):
        if html:
            raise click.UsageError("--html draws the timeline of a table. Omit it for a database.")
        of_database = _run(chosen, chosen.database.path, database_steps(chosen, steps), request)
        print_database_rehearsal(of_database, as_json=as_json, with_details=request.details)
        return of_database.verdict
    if isinstance(chosen, Finding):
        report = unshared_report(chosen, unshared_steps(chosen, steps), request.seeds)
        print_rehearsal(report, as_json=as_json, with_details=request.details)
        return report.verdict
    report = _run(chosen, chosen.waits.table.name, table_steps(chosen, steps), request)
    print_rehearsal(report, as_json=as_json, with_details=request.details)
    if html and report.without:
        _write_timeline(html, chosen, report, request.sql)
    return report.verdict


def _run(rehearsal: Rehearsal[ReportT], name: str, steps: list[Step], request: Request) -> ReportT:
    with reporting_if_slow(f"Simulating {name}. Use --seeds 1 for a quicker result."):
        return rehearsal.run(steps, request.seeds, request.confirm)


def _check_options(request: Request, html: Path | None) -> None:
    """Raise click.UsageError for the mistakes that show without reading the cluster."""
    if html and not html.parent.is_dir():
        raise click.UsageError(f"The directory {html.parent} does not exist.")
    if wrong := [label for label in request.confirm if label.partition(":")[0] not in list(Unknown)]:
        raise click.UsageError(f"--confirm: {wrong[0]!r} is not a fact. The kinds are {', '.join(Unknown)}.")
    if wrong := [label for label in request.confirm if label.endswith(":")]:
        raise click.UsageError(f"--confirm: {wrong[0]!r} names no replica. Add one, or omit the colon.")


def _write_timeline(html: Path, rehearsal: TableRehearsal, report: TableReport, sql: str | None) -> None:
    command = ["chsim", "rehearse", report.zookeeper_path]
    if sql:
        command += ["--sql", sql]
    page = story_page(
        f"Rehearsal of {report.name}",
        headline(report),
        "" if report.verdict is Verdict.CURED else summary(report),
        shlex.join(command),
        rehearsal.record(report),
        success=summary(report),
    )
    html.write_text(page, "utf-8", "backslashreplace")
    narrate(f"Timeline: {html}")
