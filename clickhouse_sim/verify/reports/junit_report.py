"""The report as JUnit XML: wrong rows are failures, open gaps are errors, and other unchecked cells are skipped."""

from __future__ import annotations

import re
from xml.etree.ElementTree import Element, SubElement, indent, tostring

from clickhouse_sim.verify.report import Report
from clickhouse_sim.verify.reports.migration_report import finding_lines, migration_lines
from clickhouse_sim.verify.reports.text_report import conclusion, coverage_lines, headline, remarks, run_lines
from replica.protocol.plurals import counted

_NOT_XML = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")


def junit_xml(report: Report) -> str:
    """There is a test case for each run, and for each gap that no run stands for."""
    root = Element("testsuites")
    suite = SubElement(root, "testsuite", name=f"chsim verify -- {report.command}")
    runs, accepted = [*report.runs, *report.unjudged], report.waived
    for number, run in enumerate(runs, start=1):
        name = run.name if run.fault else f"{run.name}, run {number}"
        case = SubElement(suite, "testcase", classname="chsim.verify", name=name, time=str(run.program_seconds))
        if run.cause is not None:
            tag = "skipped" if run.gap in accepted else "error" if run.gap else "failure"
            lines = finding_lines(run, verbose=True) if run.location else run_lines(run)
            SubElement(case, tag, type=run.verdict, message=run.cause.explanation).text = "\n".join(lines)
        if run.output:
            SubElement(case, "system-out").text = run.output
    for gap, count in report.gaps().items():
        if all(run.gap != gap for run in runs):
            case = SubElement(suite, "testcase", classname="chsim.verify", name=f"gap {gap}")
            tag = "skipped" if gap in accepted or report.is_behind_finding(gap) else "error"
            SubElement(case, tag, message=f"{counted(count, 'cell')} not checked")
    for name, path in (("tests", "."), ("failures", "failure"), ("errors", "error"), ("skipped", "skipped")):
        for element in (root, suite):
            element.set(name, str(len(suite.findall(f"testcase/{path}"))))
    summary = [headline(report), *coverage_lines(report), *remarks(report), conclusion(report)]
    if report.migration:
        summary = list(migration_lines(report, report.migration))
    SubElement(suite, "system-out").text = "\n".join(summary)
    indent(root)
    return _NOT_XML.sub("\ufffd", tostring(root, encoding="unicode")) + "\n"
