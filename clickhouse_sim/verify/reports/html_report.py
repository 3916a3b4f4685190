"""The report as one HTML file without scripts or outside assets."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from html import escape
from importlib.resources import files

from clickhouse_sim.terminal.escaping import printable
from clickhouse_sim.timeline import sequence
from clickhouse_sim.verify.report import PROGRAM, Difference, Report, Run, StatementSummary, Step
from clickhouse_sim.verify.reports.excerpt import Gap, excerpt, one_line, shortened
from clickhouse_sim.verify.reports.text_report import (
    NOT_JUDGED,
    conclusion,
    headline,
    limits,
    refusals,
    runs_by_fault,
)
from clickhouse_sim.verify.reports.tracebacks import error_lines
from replica.protocol.plurals import counted

_DIAGRAM_STATEMENTS = 40
_LISTED_STATEMENTS = 600
_STEP_WIDTH = 300


def html_page(report: Report) -> str:
    anchors = {id(run): f"run-{number}" for number, run in enumerate([*report.runs, *report.unjudged])}
    overview = ""
    for fault, (runs, unjudged) in runs_by_fault(report).items():
        badges = [_badge(run, anchors[id(run)], run.verdict, f"exit-{run.verdict.exit_code}") for run in runs]
        badges += [_badge(run, anchors[id(run)], NOT_JUDGED, "unjudged") for run in unjudged]
        overview += f"<tr><th>{escape(fault)}</th><td>{' '.join(badges)}</td></tr>"
    details = [
        _details(run, anchors[id(run)], run.verdict, is_open=run is runs[0])
        for runs in report.findings()
        for run in runs
    ]
    details += [_details(run, anchors[id(run)], NOT_JUDGED, is_open=False) for run in report.unjudged]
    return printable(f"""<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<title>chsim verify: {report.verdict}</title>
<style>{files(__package__).joinpath("report.css").read_text()}{sequence.sequence_style()}</style>
<h1 class="exit-{report.verdict.exit_code}">{escape(conclusion(report))}</h1>
<p><code>{escape(report.command)}</code></p>
{_each("p", [headline(report), *limits(report), *refusals(report), *report.notes])}
<table><tr><th>Fault</th><th>Verdict at each insert or statement</th></tr>{overview}</table>
{"".join(details)}
</html>
""")


def _badge(run: Run, anchor: str, verdict: str, style: str) -> str:
    link = f' href="#{anchor}"' * (run.cause is not None)
    place = f"insert {run.position}" if run.position else f"statement {run.statement}" * bool(run.statement)
    place = run.name if run.schedule else place
    return f'<a class="badge {style}"{link}>{escape(f"{place}: " * bool(place) + verdict)}</a>'


def _details(run: Run, anchor: str, verdict: str, *, is_open: bool) -> str:
    cause = ""
    if run.cause is not None:
        cause = (
            f"<p><b>Cause.</b> {escape(run.cause.explanation)}</p><p><b>Remedy.</b> {escape(run.cause.remedy)}</p>"
        )
    restarts = f"<p>The program was restarted {counted(run.restarts, 'time')}.</p>" * bool(run.restarts)
    diagram = sequence.sequence_html(list(_diagram(run)), PROGRAM)
    return f"""<details{" open" * is_open}><summary>{escape(run.name)}: {verdict}</summary>
<div id="{anchor}">{cause}{restarts}</div>
{"".join(map(_difference, run.differences))}{diagram}{_statements(run)}{_output(run.output)}
<h3>Repeat this run</h3><pre>{escape(run.repeat)}</pre></details>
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
        omissions |= {each.number: text * (each is left_out[0]) for each in left_out}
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
    place = f"{', '.join(places).capitalize()}. " * bool(places)
    actors = f"{step.source} to {step.target}"
    if step.kind == "fault":
        actors = "Fault" + f" on {step.source}" * bool(step.source)
    is_request = step.source == PROGRAM and step.kind == "request"
    text = shortened(one_line(step.text) if is_request else step.text, _STEP_WIDTH)
    if statement is not None and statement.stale and step.target == PROGRAM:
        text += f" [stale: {', '.join(statement.stale)}]"
    return sequence.Step(step.source, step.target, f"{place}{actors}: {text}", step.kind)


def _statements(run: Run) -> str:
    if not run.statements:
        return ""
    rows = ""
    for each in excerpt(run.statements, _LISTED_STATEMENTS):
        if isinstance(each, Gap):
            rows += f'<tr><td colspan="4">… {each.text}</td></tr>'
            continue
        style = ' class="fault"' * bool(each.first.fault or each.first.stale or each.first.error)
        outcome = each.result + f": {each.first.error}" * bool(each.first.error)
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


def _each(tag: str, texts: Iterable[str]) -> str:
    return "".join(f"<{tag}>{escape(text)}</{tag}>" for text in texts)
