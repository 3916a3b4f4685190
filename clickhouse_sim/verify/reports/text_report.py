"""The report as text."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from clickhouse_sim.verify.coverage import (
    BEHIND_FINDING,
    BUDGET,
    GAPS,
    NO_RESTART,
    NOT_AVAILABLE,
    NOT_RUN,
    NOT_SELECTED,
    OTHER_PART,
    Cells,
    Verdict,
)
from clickhouse_sim.verify.report import EARLIER_VERSION, SEVERAL, Report, Run, StatementSummary
from clickhouse_sim.verify.reports.excerpt import short_sql, shortened
from clickhouse_sim.verify.reports.history import MESSAGE_WIDTH, SQL_WIDTH, history_lines
from clickhouse_sim.verify.reports.migration_report import migration_lines
from clickhouse_sim.verify.reports.tracebacks import error_lines
from replica.protocol.plurals import counted

_LEFT_OUT = {NOT_SELECTED: "that the options leave out", OTHER_PART: "of other parts", NO_RESTART: "by --no-restart"}
_CONFIRM = "Confirm on ClickHouse:"
_PASS_ASSUMPTIONS = 3
_PASS_NOTES = 3  # with the forecast on stderr, a pass then has ten lines
_LISTED_FAULTS = 8
_REFUSALS = 5
_LINE_WIDTH = 110


def report_lines(report: Report, *, verbose: bool = False) -> Iterator[str]:
    """Yield the coverage by fault, then one run for each cause. The lines may contain the user's text."""
    if report.migration:
        yield from migration_lines(report, report.migration, verbose=verbose)
        return
    yield headline(report)
    if report.passed and not verbose:
        yield from _pass_lines(report)
        return
    yield ""
    yield from coverage_lines(report, verbose=verbose)
    for first, *others in report.findings():
        more = f", and {counted(len(others), 'more run')}" if others else ""
        yield ""
        yield f"{first.verdict.upper()}: {first.heading}{more}"
        yield from (f"  {line}" for line in run_lines(first))
        if not first.confirm and (other := next((run for run in others if run.confirm), None)):
            yield f"  {_CONFIRM} {other.confirm}"
    yield ""
    if verbose and report.why_serial and not report.hint:
        yield f"Runs went one at a time, because {_flat(report.why_serial)}."
    if verbose and report.why_cold:
        yield f"Starts were cold, because {_flat(report.why_cold)}."
    yield from remarks(report)
    yield conclusion(report)


def _pass_lines(report: Report) -> Iterator[str]:
    """Notes and assumptions are left out as far as the screen requires."""
    notes = list(_notes(report))
    shown = notes[:_PASS_NOTES]
    yield from shown
    left_out = []
    if hidden := len(notes) - len(shown):
        left_out.append(counted(hidden, "more note"))
    if (hidden := len(report.assumed) - 1 - _PASS_ASSUMPTIONS) > 0:
        left_out.append(counted(hidden, "more assumption"))
    if report.assumed:
        more = f" (--verbose has {' and '.join(left_out)})" if left_out else ""
        yield f"Assumed: {_flat(report.assumed[0])}{more}"
        yield from (f"  - {_flat(phrase)}" for phrase in report.assumed[1 : 1 + _PASS_ASSUMPTIONS])
    yield from _service_lines(report)
    yield conclusion(report)


def coverage_lines(report: Report, *, verbose: bool = True) -> Iterator[str]:
    """Yield a line for each fault that ran. If there are many, those without a finding share one.

    Without `verbose`, so do all but a few with a finding, since one bug often fails under most faults.
    """
    rows: dict[str, list[Cells]] = defaultdict(list)
    for cells in report.coverage:
        if cells.gap not in (NOT_SELECTED, OTHER_PART, NOT_AVAILABLE) and not _is_placeholder(cells):
            rows[cells.fault or "no fault"].append(cells)
    faults = [fault for fault in rows if fault != "no fault"]
    listed = [fault for fault in faults if not all(map(_is_plain, rows[fault]))]
    if not verbose:
        listed = _first_few(report, listed)
    others = [fault for fault in faults if fault not in listed]
    if len(others) > _LISTED_FAULTS:
        label = f"{len(others)} other faults" if listed else f"{len(others)} faults"
        rows[label] = [cells for fault in others for cells in rows.pop(fault)]
    for fault, row in rows.items():
        yield f"  {fault:<29} {tally(report, row)}"
    if absent := [f"{cells.fault} ({cells.count:,})" for cells in report.coverage if cells.gap == NOT_AVAILABLE]:
        yield f"  {'not available':<29} {', '.join(absent)}"


def _first_few(report: Report, faults: list[str]) -> list[str]:
    """Return as many faults as the short report lists, preferably those whose run it explains."""
    explained = {first.fault for first, *_ in report.findings()}
    return sorted(faults, key=lambda fault: fault not in explained)[:_LISTED_FAULTS]


def _is_placeholder(cells: Cells) -> bool:
    """Return True for a cell that names no fault, and stands for runs that have not been made."""
    return cells.fault == SEVERAL and cells.gap == NOT_RUN


def _is_plain(cells: Cells) -> bool:
    return cells.verdict is Verdict.EXACTLY_ONCE or cells.gap in (NOT_RUN, BEHIND_FINDING, BUDGET)


def ending(report: Report, cells: Cells) -> str:
    """Return how cells ended, in a word or two."""
    if report.is_behind_finding(cells.gap):
        return "not run after a finding"
    if cells.gap == NOT_AVAILABLE:
        return "not available"
    if cells.gap:
        return f"{'accepted' if cells.gap in report.waived else 'open'} ({cells.gap})"
    if cells.verdict.severity or EARLIER_VERSION in report.stated:
        return cells.verdict
    if cells.alike:
        return "alike"
    return "equivalent" if cells.equivalent else "right"


def tally(report: Report, table: Sequence[Cells]) -> str:
    """Return counts of cells such as `2 lost, 1 open (gave-up), 8 right`."""
    counts: Counter[str] = Counter()
    for cells in sorted(table, key=lambda cells: list(Verdict).index(cells.verdict)):
        counts[ending(report, cells)] += cells.count
    return ", ".join(f"{count:,} {word}" for word, count in counts.items())


def remarks(report: Report) -> Iterator[str]:
    yield from _notes(report)
    if report.passed and report.assumed:
        yield "Assumed:"
        yield from (f"  - {_flat(phrase)}" for phrase in report.assumed)
    yield from _service_lines(report)


def _service_lines(report: Report) -> Iterator[str]:
    """Report which other services were inside the test. Those with the same status share a line."""
    addresses: dict[str, list[str]] = defaultdict(list)
    for service in report.services:
        if service.error_responses:
            answer = "faulted, including HTTP error responses"
        elif service.faulted:
            answer = "faulted with broken connections"
        else:
            answer = f"not faulted, because {service.reason}"
        addresses[answer].append(service.address)
    for answer, names in addresses.items():
        yield f"Other service{'s' if names[1:] else ''} {', '.join(names)}: {answer}."
    if report.why_unwatched:
        yield f"Any other service that the program uses was not seen or faulted, because {report.why_unwatched}."


def _notes(report: Report) -> Iterator[str]:
    if report.hint:
        yield f"Hint: {_flat(report.hint)}"
    yield from (f"Note: {_flat(note)}" for note in report.notes)
    yield from refusals(report)
    if report.gaps()[BUDGET] and report.verdict.exit_code == 3 and BUDGET not in report.waived:
        if BUDGET in report.accepted:
            yield "Note: --accept budget applies only once the program has survived a failed statement."
        yield "Hint: The plan did not fit into --budget. Raise it, shorten the input, or use --split."


def _flat(text: str) -> str:
    return " ".join(text.split())


def conclusion(report: Report) -> str:
    """Return the last line: the verdict, the cells that it counts, and those that it does not."""
    part = f" in part {report.split.part} of {report.split.parts}" if report.split else ""
    waived = report.waived
    counted_cells = [cells for cells in report.coverage if cells.gap not in waived]
    if not report.passed:
        word = "FAILED" if report.verdict.exit_code == 1 else "NOT VERIFIED"
        planned = [cells for cells in counted_cells if not _is_placeholder(cells)]
        return f"{word}{part}: {tally(report, planned) or 'no cell has a result'}.{_unchecked(report)}"
    shown = "the same rows as without faults"
    if "--expect" in report.stated:
        shown = "every row of --expect was stored exactly once"
    if "--assert" in report.stated:
        shown += ", and every --assert held,"
    total = sum(cells.count for cells in counted_cells)
    runs = counted(report.executions or len(report.runs), "run")  # older chsim did not count executions
    return f"PASSED{part}: {shown} in {counted(total, 'cell')} ({runs}).{_unchecked(report)}"


def _unchecked(report: Report) -> str:
    """Return the sentences about the cells that do not count, each with a leading space."""
    gaps, waived = report.gaps(), report.waived
    left_out = [
        f"{counted(count, 'cell')} {_LEFT_OUT.get(gap, f'with the gap {gap}')}"
        for gap, count in gaps.items()
        if gap in waived and gap != NOT_AVAILABLE
    ]
    text = ""
    if left_out:
        is_accepted = report.passed and any(gap in waived and gap in GAPS for gap in gaps)
        label = "Accepted without a check" if is_accepted else "Not checked"
        text += f" {label}: {', '.join(left_out)}."
    if absent := gaps[NOT_AVAILABLE]:
        text += f" Not available with --against, and not checked: {counted(absent, 'cell')}."
    return text


def refusals(report: Report) -> Iterator[str]:
    """Yield a line for each different statement that the server refused in the run without faults."""
    distinct: dict[tuple[str, str], StatementSummary] = {}
    for statement in report.refused:
        distinct.setdefault((statement.sql, statement.outcome), statement)
    for statement in list(distinct.values())[:_REFUSALS]:
        sql, error = short_sql(statement.sql, SQL_WIDTH), shortened(statement.error, MESSAGE_WIDTH)
        if statement.outcome not in error:
            error += f" ({statement.outcome})"
        yield f"Refused without a fault: statement {statement.number}, {sql} -> {error}"
    if len(distinct) > _REFUSALS:
        yield f"Refused without a fault: {counted(len(distinct) - _REFUSALS, 'more statement')}; see --format json."


def headline(report: Report) -> str:
    rows = ", ".join(f"{counted(count, 'row')} in {table}" for table, count in report.rows.items() if count)
    stored = f", {rows or 'no rows'}" if report.rows else ""  # empty if no table was read
    statements = ""
    if report.statements not in (0, report.inserts):
        statements = f"{counted(report.statements, 'statement')}, "
    where = f"at {', '.join(report.against)}" if report.against else "defaults"
    return (
        f"ClickHouse {report.clickhouse_version} {where}. Without faults: {statements}"
        f"{counted(report.inserts, 'insert')}{stored}."
    )


def run_lines(run: Run) -> Iterator[str]:
    for difference in run.differences:
        yield difference.summary
        for label, rows in (("missing", difference.missing_sample), ("extra", difference.extra_sample)):
            for row in rows:
                values = zip(difference.columns, row.split("\t"), strict=False)
                yield f"  {label}: {', '.join(f'{name}={value}' for name, value in values)}"
    if run.cause is not None:
        yield f"Cause:  {run.cause.explanation}"
        if run.settle:
            yield f"Settle: {run.settle}"
        yield f"Remedy: {run.cause.remedy}"
    yield from history_lines(run)
    if run.renumbered:
        yield "This run numbers its statements and inserts differently. Repeat counts as in the run without faults."
    if run.restarts:
        yield f"The program was restarted {counted(run.restarts, 'time')}."
    if run.verdict in (Verdict.GAVE_UP, Verdict.INCONCLUSIVE):
        yield from (f"Output: {shortened(line, MESSAGE_WIDTH)}" for line in error_lines(run.output))
    elif run.restarts:  # the statements already show the errors
        yield from (f"Output: {shortened(line, _LINE_WIDTH)}" for line in error_lines(run.output)[-1:])
    if run.gap in GAPS:
        yield f"Gap:    {run.gap}. To pass without these cells, use --accept {run.gap}."
    if run.repeat:
        yield f"Repeat: {run.repeat}"
    if run.confirm:
        yield f"{_CONFIRM} {run.confirm}"
