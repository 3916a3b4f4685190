"""The report as one HTML file without scripts or outside assets."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from html import escape
from importlib.resources import files
from itertools import groupby

from clickhouse_sim.terminal.escaping import printable
from clickhouse_sim.timeline import sequence
from clickhouse_sim.verify.coverage import Cells
from clickhouse_sim.verify.report import PROGRAM, Difference, Report, Run, StatementSummary, Step
from clickhouse_sim.verify.reports.excerpt import Gap, excerpt, one_line, shortened
from clickhouse_sim.verify.reports.history import history_lines
from clickhouse_sim.verify.reports.text_report import conclusion, coverage_lines, ending, headline, remarks
from clickhouse_sim.verify.reports.tracebacks import error_lines
from replica.protocol.plurals import counted

_DIAGRAM_STATEMENTS = 40
_LISTED_STATEMENTS = 600
_STEP_WIDTH = 300
_LABEL_WIDTH = 40
_LEGEND = (
    "✓ right, ≈ alike to a right cell, = equivalent, ✗ wrong, ? open gap, · accepted gap, - not run after a finding. "
    "A blank needs no run."
)
# SQL that was cut short can leave a single backtick, which must not pair with that of a later name.
_QUOTED_NAME = re.compile(r"(?<!\w)`(?!\s)([^`…\n]+)(?<!\s)`(?!\w)")


def html_page(report: Report) -> str:
    anchors = {id(run): f"run-{number}" for number, run in enumerate([*report.runs, *report.unjudged])}
    details = [
        _details(run, anchors[id(run)], run.verdict, is_open=run is runs[0])
        for runs in report.findings()
        for run in runs
    ]
    details += [_details(run, anchors[id(run)], f"accepted ({run.gap})", is_open=False) for run in report.unjudged]
    summary = "\n".join([*coverage_lines(report), "", *remarks(report)])
    return printable(f"""<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<title>chsim verify: {report.verdict}</title>
<style>{_style()}</style>
<h1 class="exit-{report.verdict.exit_code}">{escape(conclusion(report))}</h1>
<p><code>{escape(report.command)}</code></p>
{_each("p", [headline(report)])}
<pre>{_prose(summary)}</pre>
{_coverage(report, anchors)}
{"".join(details)}{_variants(report)}
</html>
""")


def _style() -> str:
    sheets = (files("clickhouse_sim.web") / "theme.css", files(__package__) / "report.css")
    return "".join(sheet.read_text("utf-8") for sheet in sheets) + sequence.sequence_style()


def _coverage(report: Report, anchors: dict[int, str]) -> str:
    """Draw a row for each place and a column for each fault. Neighboring places that ended alike share a row."""
    texts = {statement.number: statement.sql for statement in report.sent}
    statement_of = {insert: statement.number for statement in report.sent for insert in statement.inserts}
    links = {
        (run.fault, run.verdict, run.gap): anchors[id(run)]
        for run in (*report.runs, *report.unjudged)[::-1]
        if run.cause
    }
    rows: dict[tuple[int, int], dict[str, str]] = {}
    for cells in sorted(report.coverage, key=lambda cells: cells.verdict.severity):  # one insert can have several
        places = [(statement_of.get(insert, 0), insert) for insert in cells.inserts]
        drawn = _cell(report, cells, links.get((cells.fault, cells.verdict, cells.gap), ""))
        for place in [*places, *((statement, 0) for statement in cells.statements)]:
            rows.setdefault(place, {})[cells.fault] = drawn
    faults = list(dict.fromkeys(cells.fault for cells in report.coverage if cells.inserts or cells.statements))
    body = ""
    for (sql, row), group in groupby(sorted(rows), lambda place: (texts.get(place[0], ""), rows[place])):
        (statement, insert), *others = group
        label = f"Insert {insert}" if insert else f"Statement {statement}"
        label += f" and {len(others):,} more" if others else ""
        body += f'<tr><th title="{escape(sql)}">{label} <code>{escape(shortened(sql, _LABEL_WIDTH))}</code></th>'
        body += "".join(row.get(fault, "<td></td>") for fault in faults) + "</tr>"
    heads = "".join(f"<th><span>{escape(fault)}</span></th>" for fault in faults)
    table = f'<div class="coverage"><table><thead><tr><th></th>{heads}</tr></thead>{body}</table></div>'
    return f"<p>{_LEGEND}</p>{table}" if body else ""


def _cell(report: Report, cells: Cells, anchor: str) -> str:
    style, mark = f"exit-{cells.verdict.exit_code}", "=" if cells.equivalent else "✓?✗"[cells.verdict.severity]
    title = f"{cells.fault}: {ending(report, cells)}"
    if cells.alike:
        mark, title = "≈", f"{title} to {cells.alike}"
    if cells.gap in report.waived:
        style, mark = "accepted", "·"
    elif report.is_behind_finding(cells.gap):
        style, mark = "skipped", "-"
    link = f'<a href="#{anchor}">{mark}</a>' if anchor else mark
    return f'<td class="{style}" title="{escape(title)}">{link}</td>'


def _variants(report: Report) -> str:
    if not report.variants:
        return ""
    rows = "".join(
        f"<tr>{_each('td', [variant.name, variant.description, variant.status, str(variant.executions)])}</tr>"
        for variant in sorted(report.variants, key=lambda variant: -variant.executions)
    )
    runs, starts = counted(report.executions, "run"), counted(report.starts, "start")
    heads = _each("th", ["Variant", "Repeats a run", "Status", "Runs"])
    summary = f"<summary>Variants among {runs} with {starts}</summary>"
    return f"<details>{summary}<table><tr>{heads}</tr>{rows}</table></details>"


def _details(run: Run, anchor: str, verdict: str, *, is_open: bool) -> str:
    cause = ""
    if run.cause is not None:
        cause = (
            f"<p><b>Cause.</b> {_prose(run.cause.explanation)}</p><p><b>Remedy.</b> {_prose(run.cause.remedy)}</p>"
        )
    if run.settle:
        cause += f"<p><b>Settle.</b></p><pre>{escape(run.settle)}</pre>"
    requests = _each("pre", ["\n".join(history_lines(run))]) if run.requests else ""
    restarts = f"<p>The program was restarted {counted(run.restarts, 'time')}.</p>" if run.restarts else ""
    confirm = f"<h3>Confirm on ClickHouse</h3><pre>{escape(run.confirm)}</pre>" if run.confirm else ""
    diagram = sequence.sequence_html(list(_diagram(run)), PROGRAM)
    return f"""<details{" open" if is_open else ""}><summary>{escape(run.heading)}: {verdict}</summary>
<div id="{anchor}">{cause}{restarts}</div>
{"".join(map(_difference, run.differences))}{requests}{diagram}{_statements(run)}{_output(run.output)}
<h3>Repeat this run</h3><pre>{escape(run.repeat)}</pre>{confirm}</details>
"""


def _diagram(run: Run) -> Iterator[sequence.Step]:
    """Yield the steps in their order, with one line in place of the statements that are left out."""
    summaries = {each.number: each for each in run.statements}
    omissions: dict[int, str] = {}
    for entry in excerpt(run.statements, _DIAGRAM_STATEMENTS):
        if isinstance(entry, Gap):
            left_out, text = entry.statements, entry.text
        else:
            left_out = entry.statements[1:-1]
            text = f"The same statement and outcome, {counted(len(left_out), 'more time')}"
        for statement in left_out:
            omissions[statement.number] = text if statement is left_out[0] else ""
    for step in run.steps:
        if step.statement not in omissions:
            yield _step(step, summaries.get(step.statement))
        elif text := omissions[step.statement]:
            omissions[step.statement] = ""
            yield sequence.Step("", "", f"… {text}")


def _step(step: Step, statement: StatementSummary | None) -> sequence.Step:
    places = [
        f"{name} {number}" for name, number in (("statement", step.statement), ("insert", step.insert)) if number
    ]
    place = f"{', '.join(places).capitalize()}. " if places else ""
    actors = f"{step.source} to {step.target}"
    if step.kind == "fault":
        actors = f"Fault on {step.source}" if step.source else "Fault"
    is_request = step.source == PROGRAM and step.kind == "request"
    text = shortened(one_line(step.text) if is_request else step.text, _STEP_WIDTH)
    style = step.kind
    if statement is not None and statement.stale and step.kind != "fault":
        style += " stale"
        if step.target == PROGRAM:
            text += f" [stale: {', '.join(statement.stale)}]"
    return sequence.Step(step.source, step.target, f"{place}{actors}: {text}", style)


def _statements(run: Run) -> str:
    if not run.statements:
        return ""
    rows = ""
    for each in excerpt(run.statements, _LISTED_STATEMENTS):
        if isinstance(each, Gap):
            rows += f'<tr><td colspan="4">… {each.text}</td></tr>'
            continue
        style = ""
        if each.first.fault or each.first.error:
            style = ' class="fault"'
        elif each.first.stale:
            style = ' class="stale"'
        outcome = f"{each.result}: {each.first.error}" if each.first.error else each.result
        rows += f"<tr{style}>{_each('td', [each.numbers, each.replicas, each.first.sql, outcome])}</tr>"
    return (
        f'<details><summary>{counted(len(run.statements), "statement")}</summary><table class="statements">'
        f"<tr>{_each('th', ['Number', 'Replica', 'SQL', 'Outcome'])}</tr>{rows}</table></details>"
    )


def _output(output: str) -> str:
    if not output:
        return ""
    summary = shortened(next(iter(error_lines(output)[-1:]), ""), _STEP_WIDTH)
    whole = escape("\n".join(output.splitlines()))
    return f"<details><summary>Output: <samp>{escape(summary)}</samp></summary><pre>{whole}</pre></details>"


def _difference(found: Difference) -> str:
    samples = [("missing", row) for row in found.missing_sample] + [("extra", row) for row in found.extra_sample]
    rows = "".join("<tr>" + _each("td", [label, *row.split("\t")]) + "</tr>" for label, row in samples)
    return f"<h3>{escape(found.summary)}</h3><table><tr>{_each('th', ['Sample', *found.columns])}</tr>{rows}</table>"


def _prose(text: str) -> str:
    """Escape a text, and show the names that it has in backticks as code."""
    return _QUOTED_NAME.sub(r"<code>\1</code>", escape(text))


def _each(tag: str, texts: Iterable[str]) -> str:
    return "".join(f"<{tag}>{escape(text)}</{tag}>" for text in texts)
