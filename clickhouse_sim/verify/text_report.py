"""The report as text."""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.verify.report import Report, Run, Verdict, tally
from replica.protocol.plurals import counted

_OUTPUT_LINES = 5


def report_lines(report: Report) -> Iterator[str]:
    """Yield a summary by fault, then one run for each cause. The lines may contain the user's text."""
    yield headline(report)
    yield ""
    for fault, runs in report.by_fault().items():
        yield f"  {fault:<29}{tally(runs)}"
    for first, *others in report.findings():
        yield ""
        yield f"{first.verdict.upper()}: {first.name}" + f", and {counted(len(others), 'more run')}" * bool(others)
        yield from (f"  {line}" for line in run_lines(first))
    yield ""
    yield from (f"Note: {note}" for note in report.notes)
    yield conclusion(report)


def headline(report: Report) -> str:
    rows = ", ".join(f"{counted(count, 'row')} in {table}" for table, count in report.rows.items() if count)
    stored = f", {rows or 'no rows'}" if report.rows else ""  # empty if no table was read
    return (
        f"ClickHouse {report.clickhouse_version} defaults. Without faults: {counted(report.inserts, 'insert')}"
        f"{stored}."
    )


def conclusion(report: Report) -> str:
    if report.verdict is Verdict.EXACTLY_ONCE:
        return f"PASSED: every row was stored exactly once in all {len(report.runs)} runs."
    return f"{'FAILED' if report.verdict.exit_code == 1 else 'NOT VERIFIED'}: {tally(report.runs)}."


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
    if run.verdict in (Verdict.GAVE_UP, Verdict.INCONCLUSIVE):
        yield from (f"Output: {line}" for line in run.output.splitlines()[-_OUTPUT_LINES:])
    yield f"Repeat: {run.repeat}"
