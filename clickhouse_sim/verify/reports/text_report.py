"""The report as text."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from clickhouse_sim.verify.report import Report, Run, StatementSummary, Verdict, tally
from clickhouse_sim.verify.reports.excerpt import Gap, Repeats, excerpt, short_sql, shortened
from clickhouse_sim.verify.reports.tracebacks import error_lines
from replica.protocol.plurals import counted

NOT_JUDGED = "not judged"

_STATEMENTS = 24
_REFUSALS = 5
_SQL_WIDTH = 90
_MESSAGE_WIDTH = 400


def report_lines(report: Report) -> Iterator[str]:
    """Yield a summary by fault, then one run for each cause. The lines may contain the user's text."""
    yield headline(report)
    yield ""
    for fault, (runs, unjudged) in runs_by_fault(report).items():
        counts = [tally(runs), f"{len(unjudged)} {NOT_JUDGED}" * bool(unjudged)]
        yield f"  {fault:<28} {', '.join(filter(None, counts))}"
    for first, *others in report.findings():
        yield ""
        yield f"{first.verdict.upper()}: {first.name}" + f", and {counted(len(others), 'more run')}" * bool(others)
        yield from (f"  {line}" for line in run_lines(first))
    yield ""
    yield from refusals(report)
    yield from (f"Note: {note}" for note in report.notes)
    yield from [f"Hint: {report.hint}"] if report.hint else ()
    yield from limits(report)
    yield conclusion(report)


def runs_by_fault(report: Report) -> dict[str, tuple[list[Run], list[Run]]]:
    """Return the judged and the unjudged runs of each fault."""
    groups: dict[str, tuple[list[Run], list[Run]]] = {fault: (runs, []) for fault, runs in report.by_fault().items()}
    for run in report.unjudged:
        groups.setdefault(run.fault, ([], []))[1].append(run)
    return groups


def refusals(report: Report) -> Iterator[str]:
    """Yield a line for each different statement that the server refused in the run without faults."""
    distinct: dict[tuple[str, str], StatementSummary] = {}
    for each in report.refused:
        distinct.setdefault((each.sql, each.outcome), each)
    for each in list(distinct.values())[:_REFUSALS]:
        sql, error = short_sql(each.sql, _SQL_WIDTH), shortened(each.error, _MESSAGE_WIDTH)
        name = f" ({each.outcome})" * (each.outcome not in error)
        yield f"Refused without a fault: statement {each.number}, {sql} -> {error}{name}"
    if len(distinct) > _REFUSALS:
        yield f"Refused without a fault: {counted(len(distinct) - _REFUSALS, 'more statement')}; see --format json."


def limits(report: Report) -> Iterator[str]:
    """Yield the line that limits a pass, if there is one."""
    parts = (("Assumed", report.assumed), ("Not tested", report.untested))
    line = " ".join(f"{label}: {'; '.join(phrases)}." for label, phrases in parts if phrases)
    if line and report.verdict is Verdict.EXACTLY_ONCE:
        yield line


def headline(report: Report) -> str:
    rows = ", ".join(f"{counted(count, 'row')} in {table}" for table, count in report.rows.items() if count)
    stored = f", {rows or 'no rows'}" if report.rows else ""  # empty if no table was read
    statements = f"{counted(report.statements, 'statement')}, " * (report.statements not in (0, report.inserts))
    return (
        f"ClickHouse {report.clickhouse_version} defaults. Without faults: {statements}"
        f"{counted(report.inserts, 'insert')}{stored}."
    )


def conclusion(report: Report) -> str:
    part = f" in part {report.split.part} of {report.split.parts}" if report.split else ""
    if report.verdict is Verdict.EXACTLY_ONCE:
        return f"PASSED{part}: every row was stored exactly once in all {len(report.runs)} runs."
    return f"{'FAILED' if report.verdict.exit_code == 1 else 'NOT VERIFIED'}{part}: {tally(report.runs)}."


def run_lines(run: Run) -> Iterator[str]:
    for difference in run.differences:
        yield difference.summary
        for label, rows in (("missing", difference.missing_sample), ("extra", difference.extra_sample)):
            for row in rows:
                values = zip(difference.columns, row.split("\t"), strict=False)
                yield f"  {label}: {', '.join(f'{name}={value}' for name, value in values)}"
    if run.cause is not None:
        yield f"Cause:  {run.cause.explanation}"
        yield f"Remedy: {run.cause.remedy}"
    yield from _statement_lines(run.statements)
    if run.restarts:
        yield f"The program was restarted {counted(run.restarts, 'time')}."
    if run.restarts or run.verdict in (Verdict.GAVE_UP, Verdict.INCONCLUSIVE):
        yield from (f"Output: {shortened(line, _MESSAGE_WIDTH)}" for line in error_lines(run.output))
    yield f"Repeat: {run.repeat}"


def _statement_lines(statements: Sequence[StatementSummary]) -> Iterator[str]:
    entries = excerpt(statements, _STATEMENTS)
    if not (shown := [each for each in entries if isinstance(each, Repeats)]):
        return
    numbers, replicas = max(len(each.numbers) for each in shown), max(len(each.replicas) for each in shown)
    yield "Statements:"
    for each in entries:
        if isinstance(each, Gap):
            yield f"  {'…':>{numbers}}  {each.text}"
            continue
        sql = short_sql(each.first.sql, _SQL_WIDTH)
        yield f"  {each.numbers:>{numbers}}  {each.replicas:<{replicas}}  {sql} -> {each.result}"
        if each.first.error:
            yield f"  {'':{numbers + replicas + 4}}Refused: {shortened(each.first.error, _MESSAGE_WIDTH)}"
