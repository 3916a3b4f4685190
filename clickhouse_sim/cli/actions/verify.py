"""Implementation of `chsim verify`, `verify-clean` and `merge-reports`."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import click

from clickhouse_sim.cli.output.progress import progress_bar
from clickhouse_sim.cli.output.screen import write
from clickhouse_sim.cli.output.verify_progress import VerifyProgress
from clickhouse_sim.terminal.escaping import printable
from clickhouse_sim.terminal.interrupts import interrupted_once
from clickhouse_sim.verify.backends.proxy.ownership.admission import clean_up
from clickhouse_sim.verify.invocation import check_outputs, report_of, report_text, write_reports
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions, Refused
from clickhouse_sim.verify.reading.inputs import as_bad_options
from clickhouse_sim.verify.report import Report
from clickhouse_sim.verify.reports.merging import merged, parse_part
from clickhouse_sim.verify.reports.secrets import without_secrets
from clickhouse_sim.verify.verification import Interrupted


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
                unit = "check" if options.migration else "cell"
                progress = VerifyProgress(bar, shows_findings=not options.fail_fast, budget=options.budget, unit=unit)
                report = report_of(options, junit, html, progress.starting, progress)
    except Interrupted as interrupted:
        with _usage_errors():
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
        check_outputs(junit, html)
        for path in (each for each in (junit, html) if each and each.exists() and any(map(each.samefile, files))):
            raise BadOptions(f"{path} is one of the reports to merge: write to another file")
        report = merged({str(path): parse_part(str(path), path.read_bytes()) for path in files})
    return _publish(without_secrets(report), junit, html, as_json=as_json, verbose=verbose)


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


class _Refusal(click.ClickException):
    """Exits as a usage error does, but without the usage: the command was not mistyped."""

    exit_code = click.UsageError.exit_code


@contextmanager
def _usage_errors() -> Iterator[None]:
    try:
        with as_bad_options():
            yield
    except Refused as problem:
        raise _Refusal(str(problem)) from None
    except BadOptions as problem:
        raise click.UsageError(str(problem)) from None
