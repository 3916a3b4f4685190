"""Implementation of `chsim verify`."""

from __future__ import annotations

import json
import logging
from pathlib import Path

import click

from clickhouse_sim.cli.output.progress import progress_bar
from clickhouse_sim.cli.output.screen import write
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.processes import owner_only
from clickhouse_sim.formats.sql_text import read_sql
from clickhouse_sim.terminal.escaping import printable
from clickhouse_sim.terminal.interrupts import interrupted_once
from clickhouse_sim.verify.html_report import html_page
from clickhouse_sim.verify.junit_report import junit_xml
from clickhouse_sim.verify.options import BadOptions, Options
from clickhouse_sim.verify.text_report import report_lines
from clickhouse_sim.verify.verification import verify
from replica.api.errors import ClickHouseError


def run_verify(options: Options, junit: Path | None, html: Path | None, *, as_json: bool) -> int:
    """Print the report and return the exit code. Raises UsageError, since exit code 1 means wrong rows."""
    for package in ("replica", "clickhouse_sim.faults"):  # their warnings about injected faults are expected
        logging.getLogger(package).addHandler(logging.NullHandler())
    try:
        for path in (junit, html):
            if path is not None and not path.parent.is_dir():
                raise BadOptions(f"Cannot write {path}: create its folder first")
        schema = _schema_text(options.schema)
        with interrupted_once(), progress_bar("starting") as progress:
            report = verify(options, schema, progress)
        lines = [json.dumps(report.record())] if as_json else map(printable, report_lines(report))
        write("".join(f"{line}\n" for line in lines))
        for path, render in ((junit, junit_xml), (html, html_page)):
            if path is not None:
                with open(path, "w", encoding="utf-8", errors="replace", opener=owner_only) as file:
                    file.write(render(report))
    except (BadOptions, ClusterError, ClickHouseError, OSError) as problem:
        raise click.UsageError(str(problem)) from None
    return report.verdict.exit_code


def _schema_text(path: Path | None) -> str:
    if path is None:
        return ""
    try:
        with path.open("rb") as file:
            return read_sql(file)
    except UnicodeDecodeError as problem:
        raise BadOptions(f"{path} is not UTF-8: {problem}") from None
