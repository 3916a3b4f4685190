"""Test a ClickHouse client or pipeline from Python.

`ThrowawayCluster` runs a cluster inside the calling process, and the pytest fixture `chsim_cluster` gives each test
an empty one. `verify` runs `chsim verify` on a program.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Sequence
    from os import PathLike

    from clickhouse_sim.throwaway.cluster import ThrowawayCluster
    from clickhouse_sim.verify.coverage import Verdict
    from clickhouse_sim.verify.options.errors import BadOptions
    from clickhouse_sim.verify.report import Report

__all__ = ["BadOptions", "Report", "ThrowawayCluster", "Verdict", "verify"]

# Imported on first use, because pytest loads this package in every run, even if no test needs a cluster.
_MODULE_OF = {
    "BadOptions": "verify.options.errors",
    "Report": "verify.report",
    "ThrowawayCluster": "throwaway.cluster",
    "Verdict": "verify.report",
}


def verify(
    command: str | Sequence[str | PathLike[str]] = (), schema: str | PathLike[str] | None = None, **options: Any
) -> Report:
    """Run `chsim verify` and return its report. The text report goes to stdout, which pytest shows on failure.

    `command` is a list of arguments, or a string for the shell; omit it with `migration`. `options` are the flags
    with underscores, such as `until_idle=2`; `--assert` is `assertions`. A repeatable flag takes one value or a list,
    and `key`, `expect`, `live` and `macro` also take a dictionary. None keeps the default. No configuration file is
    read.

    Raises BadOptions, also if the program tries to connect to a service that `source` does not name.
    """
    from clickhouse_sim.formats.project_file import find_config
    from clickhouse_sim.verify.invocation import verify_keywords

    return verify_keywords({"command": command, "schema": schema, **options}, no_config=find_config() is not None)


def __getattr__(name: str) -> object:
    if name not in _MODULE_OF:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"clickhouse_sim.{_MODULE_OF[name]}"), name)
