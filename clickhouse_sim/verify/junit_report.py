"""The report as JUnit XML: lost and duplicated rows are failures, and other runs that did not pass are errors."""

from __future__ import annotations

import re
from xml.etree.ElementTree import Element, SubElement, indent, tostring

from clickhouse_sim.verify.report import Report
from clickhouse_sim.verify.text_report import headline, run_lines

_NOT_XML = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")


def junit_xml(report: Report) -> str:
    codes = [run.verdict.exit_code for run in report.runs]
    counts = {"tests": str(len(codes)), "failures": str(codes.count(1)), "errors": str(codes.count(3))}
    root = Element("testsuites", counts)
    suite = SubElement(root, "testsuite", counts, name=f"chsim verify -- {report.command}")
    for number, run in enumerate(report.runs, start=1):
        name = run.name if run.fault else f"{run.name}, run {number}"
        case = SubElement(suite, "testcase", classname="chsim.verify", name=name, time=str(run.program_seconds))
        if run.cause is not None:
            tag = "failure" if run.verdict.exit_code == 1 else "error"
            SubElement(case, tag, type=run.verdict, message=run.cause.explanation).text = "\n".join(run_lines(run))
    SubElement(suite, "system-out").text = "\n".join([headline(report), *report.notes])
    indent(root)
    return _NOT_XML.sub("\ufffd", tostring(root, encoding="unicode")) + "\n"
