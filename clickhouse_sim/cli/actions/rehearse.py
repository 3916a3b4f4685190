"""Implementation of `chsim rehearse`."""

from __future__ import annotations

import shlex
from dataclasses import dataclass, replace
from pathlib import Path

import click

from clickhouse_sim.cli.actions.origin import Origin
from clickhouse_sim.cli.output.messages import narrate, reporting_if_slow
from clickhouse_sim.cli.output.rehearsals import headline, print_database_rehearsal, print_rehearsal, summary
from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.findings import Finding
from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step, Type
from clickhouse_sim.inspector.model.ddl import Database
from clickhouse_sim.inspector.model.table import Table
from clickhouse_sim.inspector.sources.capture import Detail
from clickhouse_sim.rehearsal.database import DatabaseRehearsal, stalls
from clickhouse_sim.rehearsal.facts import Unknown
from clickhouse_sim.rehearsal.table import Rehearsal, Report, Verdict, rehearsals_of, unshared_report
from clickhouse_sim.simulation.reports.story import story_page
from clickhouse_sim.sql.session.session import Session
from clickhouse_sim.sql.statements.parse import parse_script
from clickhouse_sim.sql.text.script import split_script
from replica.api.errors import ClickHouseError, NotImplementedInModel, UnknownTable
from replica.protocol.plurals import listed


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
    statements = [] if request.sql is None else _statements(request.sql)
    try:
        diagnosis = Diagnosis(origin.capture(request.table, Detail.DIAGNOSIS), request.stuck_after)
        if database := _chosen_database(diagnosis):
            if html:
                raise click.UsageError("--html draws the timeline of a table. Omit it for a database.")
            return _rehearse_database(database, request, statements, origin, as_json=as_json)
        if unshared := _chosen_unshared_table(diagnosis):
            return _report_unshared_table(unshared, request, statements, as_json=as_json)
        rehearsal = _chosen_table(diagnosis)
        path = rehearsal.waits.table.path
        # The old log entries, which show what was merged and dropped, are read only for the chosen table.
        # One path would not show that other servers have the table elsewhere.
        if path in diagnosis.snapshot.tables and not rehearsal.is_misconfigured:
            rehearsal = _chosen_table(Diagnosis(origin.capture(path, Detail.EVERYTHING), request.stuck_after))
    except UnknownTable as error:  # exit code 1 would read as a verdict
        raise click.UsageError(f"There are {error.message}.") from None

    steps = _steps(rehearsal, request, statements)
    with reporting_if_slow(f"Simulating {rehearsal.waits.table.name}. Use --seeds 1 for a quicker result."):
        report = rehearsal.run(steps, request.seeds, request.confirm)
    if not steps and report.is_reproduced and _has_wider_remedy(diagnosis, path):
        report.reasons = [
            "The steps that `chsim check` prints cover more than this table, so they are not rehearsed."
        ]
    print_rehearsal(report, as_json=as_json, with_details=request.details)
    if html and report.without:
        _write_timeline(html, rehearsal, report, request.sql)
    return report.verdict.exit_code


def _check_options(request: Request, html: Path | None) -> None:
    """Raise click.UsageError for the mistakes that show without reading the cluster."""
    if html and not html.parent.is_dir():
        raise click.UsageError(f"The directory {html.parent} does not exist.")
    if wrong := [label for label in request.confirm if label.partition(":")[0] not in list(Unknown)]:
        raise click.UsageError(f"--confirm: {wrong[0]!r} is not a fact. The kinds are {', '.join(Unknown)}.")
    if wrong := [label for label in request.confirm if label.endswith(":")]:
        raise click.UsageError(f"--confirm: {wrong[0]!r} names no replica. Add one, or omit the colon.")


def _report_unshared_table(finding: Finding, request: Request, statements: list[str], *, as_json: bool) -> int:
    """Print why copies that share no znodes cannot be rehearsed, and return the exit code."""
    given = [Step(Type.STATEMENT, request.replica or finding.replica, text=statement) for statement in statements]
    report = unshared_report(finding, given or finding.steps, request.seeds)
    print_rehearsal(report, as_json=as_json, with_details=request.details)
    return report.verdict.exit_code


def _write_timeline(html: Path, rehearsal: Rehearsal, report: Report, sql: str | None) -> None:
    command = ["chsim", "rehearse", report.zookeeper_path]
    if sql:
        command += ["--sql", sql]
    page = story_page(
        f"Rehearsal of {report.table}",
        headline(report),
        "" if report.verdict is Verdict.CURED else summary(report),
        shlex.join(command),
        rehearsal.record(report),
        success=summary(report),
    )
    html.write_text(page, "utf-8", "backslashreplace")
    narrate(f"Timeline: {html}")


def _statements(sql: str) -> list[str]:
    try:
        parse_script(sql, Session().context)
    except NotImplementedInModel:
        pass  # it may be valid in ClickHouse, so there is no verdict instead
    except ClickHouseError as error:
        raise click.UsageError(f"--sql: {error.message}") from None
    return [f"{each.sql} {each.data or ''}".strip() for each in split_script(sql)]


def _chosen_database(diagnosis: Diagnosis) -> Database | None:
    """A stalled database is meant if it was named, or unless exactly one table has a problem."""
    if not diagnosis.databases:
        return None
    is_named = diagnosis.snapshot.named_database or any(
        database.path == diagnosis.snapshot.scope.rstrip("/") for database in diagnosis.databases
    )
    tables = [table for table in rehearsals_of(diagnosis) if table.findings or table.explanations]
    candidates = [database for database in diagnosis.databases if stalls(diagnosis, database)]
    if candidates and len(tables) == 1 and not is_named:
        narrate(f"The database at {candidates[0].path} is stalled too. To rehearse it, give its name or its path.")
        return None
    if not (candidates or tables) and (is_named or not diagnosis.tables):
        candidates = diagnosis.databases
    if len(candidates) > 1:
        paths = listed((database.path for database in candidates), 5)
        raise click.UsageError(f"A rehearsal takes one database or table. Give its name or its path: {paths}.")
    return next(iter(candidates), None)


def _rehearse_database(
    chosen: Database, request: Request, statements: list[str], origin: Origin, *, as_json: bool
) -> int:
    """The name also selects the tables, which the remedy for a server without the database needs."""
    path = chosen.path
    is_missing = any(replica.is_running and not replica.server for replica in chosen.replicas)
    scope = chosen.name if chosen.name and is_missing else path
    diagnosis = Diagnosis(origin.capture(scope, Detail.EVERYTHING), request.stuck_after)
    if not (database := next((found for found in diagnosis.databases if found.path == path), None)):
        raise UnknownTable(f"no znodes found for database {path}")
    rehearsal = DatabaseRehearsal(diagnosis, database)
    steps = _database_steps(rehearsal, request, statements)
    with reporting_if_slow(f"Simulating {path}. Use --seeds 1 for a quicker result."):
        report = rehearsal.run(steps, request.seeds, request.confirm)
    print_database_rehearsal(report, as_json=as_json, with_details=request.details)
    return report.verdict.exit_code


def _database_steps(rehearsal: DatabaseRehearsal, request: Request, statements: list[str]) -> list[Step]:
    replicas = rehearsal.database.all_replicas

    def host(name: str) -> str:
        if len(found := rehearsal.database.named(name)) != 1:
            raise click.UsageError(
                f"{name} is not one of the replicas {listed((other.name for other in replicas), 10)}."
            )
        return found[0].host

    stuck = {finding.replica for finding in rehearsal.findings}
    running = [
        replica.host for replica in sorted(replicas, key=lambda other: other.name not in stuck) if replica.is_running
    ]
    started = list(dict.fromkeys(map(host, request.start)))
    if wrong := [name for name in started if name in running]:
        raise click.UsageError(f"--start: {wrong[0]} is already running.")
    steps = [Step(Type.START_SERVER, name) for name in started]
    if not statements:
        if request.replica:
            raise click.UsageError("For a database, --replica needs --sql: the proposed steps name their servers.")
        return steps + [step for step in rehearsal.proposed_steps() if step not in steps]
    chosen = host(request.replica) if request.replica else next(iter(running + started), "")
    if chosen not in running + started:
        raise click.UsageError("The statements need a running replica. Start one with --start.")
    return steps + [Step(Type.STATEMENT, chosen, text=statement) for statement in statements]


def _chosen_unshared_table(diagnosis: Diagnosis) -> Finding | None:
    """Return the finding for copies without znodes here, unless a table with znodes has a problem."""
    if any(table.findings or table.explanations for table in rehearsals_of(diagnosis)):
        return None
    findings = [disaster.finding for disaster in diagnosis.comparison.disasters]
    if len(names := sorted({found.table for found in findings})) > 1:
        raise click.UsageError(f"A rehearsal takes one table. Give its name: {listed(names, 5)}.")
    return next(iter(findings), None)


def _has_wider_remedy(diagnosis: Diagnosis, path: str) -> bool:
    """Return whether the table's problem is a symptom of a cause with steps, such as a lost volume."""
    causes = (found for found in diagnosis.root_causes() if found.steps)
    return any(symptom.zookeeper_path == path for found in causes for symptom in found.also)


def _chosen_table(diagnosis: Diagnosis) -> Rehearsal:
    """Of several tables, the only one with a problem is meant."""
    rehearsals = rehearsals_of(diagnosis)
    candidates = [each for each in rehearsals if each.findings or each.explanations] or rehearsals
    if not candidates and (unread := diagnosis.snapshot.unsearched):
        raise click.UsageError(f"A rehearsal needs the znodes, and {listed(unread)} was not read. See `chsim check`.")
    if not candidates:
        raise click.UsageError(
            "No replicated table was found in the znodes, and other tables cannot be rehearsed. See `chsim check`."
        )
    if len(candidates) > 1:
        paths = listed((each.waits.table.path for each in candidates), 5)
        raise click.UsageError(f"A rehearsal takes one table of one shard. Give its name or its path: {paths}.")
    return candidates[0]


def _steps(rehearsal: Rehearsal, request: Request, statements: list[str]) -> list[Step]:
    """Return the steps for a table: those of --start, then the statements or else the proposed remedy.

    For example, `--start r2 --sql "SYSTEM START FETCHES"` starts r2, and runs the statement on a running replica
    that is stuck. With --replica, every statement runs on that replica, even a proposed one. Raises click.UsageError.
    """
    table = rehearsal.waits.table
    _require_known_replicas(table, request)
    running = [replica.name for replica in table.replicas if replica.is_running]
    if wrong := [name for name in request.start if name in running]:
        raise click.UsageError(f"--start: {wrong[0]} is already running. To restart it, use SYSTEM RESTART REPLICA.")

    starts = [Step(Type.START_SERVER, name) for name in dict.fromkeys(request.start)]
    steps = list(starts)
    if not statements:
        steps += (step for step in rehearsal.proposed_steps() if step not in starts)
    started = [step.replica for step in steps if step.action is Action.START]
    if request.replica and request.replica not in (*running, *started):
        raise click.UsageError(
            f"{request.replica} is not running. Add --start {request.replica}, or use another replica."
        )
    if statements:
        replica = _default_replica(rehearsal, running, started)
        steps += (Step(Type.STATEMENT, replica, text=statement) for statement in statements)
    return _with_statements_on(request.replica, steps) if request.replica else steps


def _require_known_replicas(table: Table, request: Request) -> None:
    """Raise click.UsageError if --replica, --start or --confirm names a replica that the table does not have."""
    known = [replica.name for replica in table.replicas]
    confirmed = (label.partition(":")[2] for label in request.confirm if ":" in label)
    for name in (request.replica, *request.start, *confirmed):
        if name is not None and name not in known:
            raise click.UsageError(
                f"The znodes have no replica {name}, so it cannot be simulated. The replicas are {listed(known, 10)}."
            )


def _default_replica(rehearsal: Rehearsal, running: list[str], started: list[str]) -> str:
    """Choose where the statements run: on a running replica with a problem, any running one, or a started one."""
    stuck = [explanation.replica for explanation in rehearsal.explanations]
    stuck += (finding.replica for finding in rehearsal.findings)
    candidates = [name for name in stuck if name in running] + running + started
    if not candidates:
        raise click.UsageError("No replica is running. Start one with --start.")
    return candidates[0]


def _with_statements_on(replica: str, steps: list[Step]) -> list[Step]:
    return [replace(step, replica=replica) if step.action is Action.SQL else step for step in steps]
