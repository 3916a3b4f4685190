"""Run a verification and write its reports. `chsim verify` and `testing.verify` both call `report_of`."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from clickhouse_sim.access.redaction import SEEN, keep_visible
from clickhouse_sim.cluster.processes import owner_only
from clickhouse_sim.terminal.escaping import printable
from clickhouse_sim.verify.migration.files import read_schema
from clickhouse_sim.verify.options import PARAMETERS, Options
from clickhouse_sim.verify.options.errors import BadOptions, BadValue
from clickhouse_sim.verify.options.keywords import arguments_of, check_program, check_topology
from clickhouse_sim.verify.reading.inputs import as_bad_options
from clickhouse_sim.verify.report import Report
from clickhouse_sim.verify.reports.html_report import html_page
from clickhouse_sim.verify.reports.junit_report import junit_xml
from clickhouse_sim.verify.reports.secrets import without_secrets
from clickhouse_sim.verify.reports.text_report import report_lines
from clickhouse_sim.verify.search.progress import Progress, Watcher
from clickhouse_sim.verify.verification import Interrupted, verify

_NO_OUTPUT = logging.NullHandler()


def verify_keywords(keywords: Mapping[str, Any], *, no_config: bool) -> Report:
    """Verify with the keyword arguments of `testing.verify`, and print and write the reports. Raises BadOptions."""
    given = {key: value for key, value in keywords.items() if value is not None}
    accepted = {name: parameter for name, parameter in PARAMETERS.items() if name != "output"}
    values: dict[str, Any] = {"command": ()}
    for name, argument in arguments_of(given, Path(), accepted).items():
        try:
            values[name] = PARAMETERS[name].parsed(argument)
        except BadValue as problem:
            raise BadOptions(f"Invalid value for {PARAMETERS[name].flag!r}: {problem}") from None
    check_program(values)
    check_topology(values)
    junit, html, verbose = values.pop("junit", None), values.pop("html", None), values.pop("verbose", False)
    report = report_of(Options(**values, no_config=no_config), junit, html)
    print(report_text(report, verbose=verbose), end="")
    write_reports(report, junit, html)
    return report


def report_of(
    options: Options,
    junit: Path | None,
    html: Path | None,
    progress: Progress = lambda name, done, total: None,
    watcher: Watcher | None = None,
) -> Report:
    """Check that the report files have a folder, then verify and hide secrets. Raises BadOptions."""
    for package in ("replica", "clickhouse_sim.faults"):  # their warnings about injected faults are expected
        logging.getLogger(package).addHandler(_NO_OUTPUT)
    with SEEN.collecting(), as_bad_options():
        check_outputs(junit, html)
        keep_visible(name for table, columns in options.keys.items() for name in (table, *columns))
        try:
            return without_secrets(verify(options, read_schema(options.schema, options.variables), progress, watcher))
        except Interrupted as interrupted:
            interrupted.report = without_secrets(interrupted.report)
            raise


def check_outputs(*paths: Path | None) -> None:
    for path in paths:
        if path is not None and not path.parent.is_dir():
            raise BadOptions(f"Cannot write {path}: create its folder first")


def report_text(report: Report, *, verbose: bool = False) -> str:
    return "".join(f"{printable(line)}\n" for line in report_lines(report, verbose=verbose))


def write_reports(report: Report, junit: Path | None, html: Path | None) -> None:
    """Raises BadOptions."""
    for path, render in ((junit, junit_xml), (html, html_page)):
        if path is not None:
            with as_bad_options(), open(path, "w", encoding="utf-8", errors="replace", opener=owner_only) as file:
                file.write(render(report))
