"""The report as one HTML file without scripts or outside assets."""

from __future__ import annotations

from collections.abc import Iterable
from html import escape
from importlib.resources import files

from clickhouse_sim.timeline import sequence
from clickhouse_sim.verify.report import Difference, Report, Run, Step
from clickhouse_sim.verify.text_report import conclusion, headline
from clickhouse_sim.verify.trial import PROGRAM


def html_page(report: Report) -> str:
    anchors = {id(run): f"run-{number}" for number, run in enumerate(report.runs)}
    overview = "".join(
        f"<tr><th>{escape(fault)}</th><td>{' '.join(_badge(run, anchors[id(run)]) for run in runs)}</td></tr>"
        for fault, runs in report.by_fault().items()
    )
    details = (_details(run, anchors[id(run)], is_open=run is runs[0]) for runs in report.findings() for run in runs)
    return f"""<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<title>chsim verify: {report.verdict}</title>
<style>{files(__package__).joinpath("report.css").read_text()}{sequence.sequence_style()}</style>
<h1 class="exit-{report.verdict.exit_code}">{escape(conclusion(report))}</h1>
<p><code>{escape(report.command)}</code></p>
{_each("p", [headline(report), *report.notes])}
<table><tr><th>Fault</th><th>Verdict at each insert</th></tr>{overview}</table>
{"".join(details)}
</html>
"""


def _badge(run: Run, anchor: str) -> str:
    link = f' href="#{anchor}"' * (run.cause is not None)
    label = f"{run.position}: " * bool(run.position) + run.verdict
    return f'<a class="badge exit-{run.verdict.exit_code}"{link}>{label}</a>'


def _details(run: Run, anchor: str, *, is_open: bool) -> str:
    assert run.cause is not None
    steps = sequence.sequence_html(list(map(_step, run.steps)), PROGRAM)
    output = f"<h3>End of the program's output</h3><pre>{escape(run.output)}</pre>" * bool(run.output)
    return f"""<details{" open" * is_open}><summary>{escape(run.name)}: {run.verdict}</summary>
<p id="{anchor}"><b>Cause.</b> {escape(run.cause.explanation)}</p>
<p><b>Remedy.</b> {escape(run.cause.remedy)}</p>
{"".join(map(_difference, run.differences))}{steps}{output}
<h3>Repeat this run</h3><pre>{escape(run.repeat)}</pre></details>
"""


def _step(step: Step) -> sequence.Step:
    actors = f"Fault on {step.source}" if step.kind == "fault" else f"{step.source} to {step.target}"
    return sequence.Step(step.source, step.target, f"Insert {step.insert}. {actors}: {step.text}", step.kind)


def _difference(found: Difference) -> str:
    samples = [("missing", row) for row in found.missing_sample] + [("extra", row) for row in found.extra_sample]
    rows = "".join("<tr>" + _each("td", [label, *row.split("\t")]) + "</tr>" for label, row in samples)
    return f"<h3>{escape(found.summary)}</h3><table><tr>{_each('th', ['Sample', *found.columns])}</tr>{rows}</table>"


def _each(tag: str, texts: Iterable[str]) -> str:
    return "".join(f"<{tag}>{escape(text)}</{tag}>" for text in texts)
