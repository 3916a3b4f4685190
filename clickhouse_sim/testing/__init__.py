"""Test a ClickHouse client or pipeline from Python.

`ThrowawayCluster` runs a cluster inside the calling process, and the pytest fixture `chsim_cluster` gives each test
an empty one. `verify` runs `chsim verify` on a program.
"""

from __future__ import annotations

from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Sequence
    from os import PathLike

    from clickhouse_sim.testing.cluster import ThrowawayCluster
    from clickhouse_sim.verify.options import BadOptions
    from clickhouse_sim.verify.report import Report, Verdict

__all__ = ["BadOptions", "Report", "ThrowawayCluster", "Verdict", "verify"]

# Imported on first use, because pytest loads this package in every run, even if no test needs a cluster.
_MODULE_OF = {
    "BadOptions": "verify.options",
    "Report": "verify.report",
    "ThrowawayCluster": "testing.cluster",
    "Verdict": "verify.report",
}


def verify(
    command: str | Sequence[str | PathLike[str]], schema: str | PathLike[str] | None = None, **options: Any
) -> Report:
    """Run `chsim verify` and return its report. The text report goes to stdout, which pytest shows on failure.

    `command` is a list of arguments, or a string for the shell. `options` are the flags with underscores, such as
    `until_idle=2`; `--assert` is `assertions`. A repeatable flag takes one value or a list, and `key`, `expect`
    and `macro` also take a dictionary. None keeps the default. No configuration file is read.

    Raises BadOptions, also if the program tries to connect to a service that `source` does not name.
    """
    import click

    from clickhouse_sim.cli.actions.verify import report_of, report_text, write_reports
    from clickhouse_sim.cli.commands import verify as commands
    from clickhouse_sim.cli.commands.verify_config import defaults_of
    from clickhouse_sim.verify.options import BadOptions

    given = {"command": command, "schema": schema, **options}
    parameters = [each for each in commands.verify.params if each.name != "output"]
    try:
        defaults = defaults_of({key: value for key, value in given.items() if value is not None}, parameters, Path())
        with commands.verify.make_context("verify", ["--no-config"], default_map=defaults) as context:
            parsed, junit, html = commands.options_of(context), context.params["junit"], context.params["html"]
        report = report_of(parsed, junit, html)
        print(report_text(report, verbose=context.params["verbose"]), end="")
        write_reports(report, junit, html)
    except click.ClickException as problem:
        raise BadOptions(problem.format_message()) from None
    return report


def __getattr__(name: str) -> object:
    if name not in _MODULE_OF:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"clickhouse_sim.{_MODULE_OF[name]}"), name)
