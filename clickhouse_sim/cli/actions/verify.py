"""Implementation of `chsim verify`, `verify-clean` and `merge-reports`."""

from __future__ import annotations

import json
import logging
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import click

from clickhouse_sim.access.redaction import keep_visible, redacted
from clickhouse_sim.cli.output.progress import progress_bar
from clickhouse_sim.cli.output.screen import write
from clickhouse_sim.cli.output.verify_progress import VerifyProgress
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.processes import owner_only
from clickhouse_sim.formats.sql_text import read_sql
from clickhouse_sim.formats.text import UndecodableText
from clickhouse_sim.terminal.escaping import printable
from clickhouse_sim.terminal.interrupts import interrupted_once
from clickhouse_sim.verify.backends.server.ownership.admission import clean_up
from clickhouse_sim.verify.merging import merged, parse_part
from clickhouse_sim.verify.options import BadOptions, Options, Refused
from clickhouse_sim.verify.report import Report
from clickhouse_sim.verify.reports.html_report import html_page
from clickhouse_sim.verify.reports.junit_report import junit_xml
from clickhouse_sim.verify.reports.secrets import without_secrets
from clickhouse_sim.verify.reports.text_report import report_lines
from clickhouse_sim.verify.verification import Interrupted, Progress, Watcher, verify
from replica.api.errors import ClickHouseError

_NO_OUTPUT = logging.NullHandler()


def run_verify(
    options: Options, junit: Path | None, html: Path | None, *, as_json: bool, verbose: bool = False
) -> int:
    """Print the report and return the exit code. Raises UsageError, since exit code 1 means wrong rows.

    After Ctrl-C or SIGTERM, it publishes the report so far, and raises KeyboardInterrupt.
    """
    try:
        with _usage_errors(), interrupted_once(), progress_bar("starting") as bar:
            if as_json and not sys.stderr.isatty():  # a program may read both streams as one
                report = report_of(options, junit, html)
            else:
                progress = VerifyProgress(bar, shows_findings=not options.fail_fast, budget=options.budget)
                report = report_of(options, junit, html, progress.starting, progress)
    except Interrupted as interrupted:
        write_reports(interrupted.report, junit, html)  # first, since the reader of stdout may have ended too
        with suppress(click.UsageError):
            _publish(interrupted.report, None, None, as_json=as_json, verbose=verbose)
        raise
    return _publish(report, junit, html, as_json=as_json, verbose=verbose)


def run_merge(
    files: Sequence[Path], junit: Path | None, html: Path | None, *, as_json: bool, verbose: bool = False
) -> int:
    """As `run_verify`, for the reports of all parts of `--split`."""
    with _usage_errors():
        _check_outputs(junit, html)
        for path in (each for each in (junit, html) if each and each.exists() and any(map(each.samefile, files))):
            raise BadOptions(f"{path} is one of the reports to merge: write to another file")
        report = merged({str(path): parse_part(str(path), path.read_bytes()) for path in files})
    return _publish(report, junit, html, as_json=as_json, verbose=verbose)


def run_clean(against: tuple[str, ...], database: str) -> None:
    """Raises UsageError."""
    with _usage_errors():
        for line in clean_up(Options((), against=against, database=database)):
            write(f"{printable(line)}\n")


def _publish(report: Report, junit: Path | None, html: Path | None, *, as_json: bool, verbose: bool) -> int:
    with _usage_errors():
        write(f"{json.dumps(report.record())}\n" if as_json else report_text(report, verbose=verbose))
    write_reports(report, junit, html)
    return report.verdict.exit_code


def report_of(
    options: Options,
    junit: Path | None,
    html: Path | None,
    progress: Progress = lambda name, done, total: None,
    watcher: Watcher | None = None,
) -> Report:
    """Check that the report files have a folder, then verify and hide secrets. Raises UsageError."""
    for package in ("replica", "clickhouse_sim.faults"):  # their warnings about injected faults are expected
        logging.getLogger(package).addHandler(_NO_OUTPUT)
    with _usage_errors():
        _check_outputs(junit, html)
        keep_visible(name for table, columns in options.keys.items() for name in (table, *columns))
        try:
            return without_secrets(verify(options, _schema_text(options.schema), progress, watcher))
        except Interrupted as interrupted:
            interrupted.report = without_secrets(interrupted.report)
            raise


def _check_outputs(*paths: Path | None) -> None:
    for path in paths:
        if path is not None and not path.parent.is_dir():
            raise BadOptions(f"Cannot write {path}: create its folder first")


def report_text(report: Report, *, verbose: bool = False) -> str:
    return "".join(f"{printable(line)}\n" for line in report_lines(report, verbose=verbose))


def write_reports(report: Report, junit: Path | None, html: Path | None) -> None:
    """Raises UsageError."""
    for path, render in ((junit, junit_xml), (html, html_page)):
        if path is not None:
            with _usage_errors(), open(path, "w", encoding="utf-8", errors="replace", opener=owner_only) as file:
                file.write(render(report))


class _Refusal(click.ClickException):
    """Exits as a usage error does, but without the usage: the command was not mistyped."""

    exit_code = click.UsageError.exit_code


@contextmanager
def _usage_errors() -> Iterator[None]:
    try:
        yield
    except Refused as problem:
        raise _Refusal(printable(redacted(str(problem)))) from None
    except (BadOptions, ClusterError, ClickHouseError, OSError) as problem:
        raise click.UsageError(printable(redacted(str(problem)))) from None


def _schema_text(path: Path | None) -> str:
    if path is None:
        return ""
    try:
        with path.open("rb") as file:
            return read_sql(file)
    except UndecodableText as problem:
        raise BadOptions(f"{path}: {problem.message}") from None
