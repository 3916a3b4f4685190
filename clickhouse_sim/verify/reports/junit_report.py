"""The report as JUnit XML: wrong rows are failures, unjudged runs are skipped, and other findings are errors."""

from __future__ import annotations

import re
from xml.etree.ElementTree import Element, SubElement, indent, tostring

from clickhouse_sim.verify.report import Report
from clickhouse_sim.verify.reports.text_report import NOT_JUDGED, headline, limits, refusals, run_lines

_NOT_XML = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")


def junit_xml(report: Report) -> str:
    codes = [run.verdict.exit_code for run in report.runs]
    runs = [*report.runs, *report.unjudged]
    counts = {"tests": str(len(runs)), "failures": str(codes.count(1)), "errors": str(codes.count(3))}
    root = Element("testsuites", counts)
    name = f"chsim verify -- {report.command}"
    suite = SubElement(root, "testsuite", counts, name=name, skipped=str(len(report.unjudged)))
    for number, run in enumerate(runs, start=1):
        name = run.name if run.fault else f"{run.name}, run {number}"
        case = SubElement(suite, "testcase", classname="chsim.verify", name=name, time=str(run.program_seconds))
        if number > len(report.runs):
            message = run.cause.explanation if run.cause else NOT_JUDGED
            SubElement(case, "skipped", message=message).text = "\n".join(run_lines(run))
        elif run.cause is not None:
            tag = "failure" if run.verdict.exit_code == 1 else "error"
            SubElement(case, tag, type=run.verdict, message=run.cause.explanation).text = "\n".join(run_lines(run))
        if run.output:
            SubElement(case, "system-out").text = run.output
    summary = [headline(report), *refusals(report), *report.notes, *limits(report)]
    SubElement(suite, "system-out").text = "\n".join(summary)
    indent(root)
    return _NOT_XML.sub("\ufffd", tostring(root, encoding="unicode")) + "\n"
