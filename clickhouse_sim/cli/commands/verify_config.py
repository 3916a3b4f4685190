"""Options of `chsim verify` from a TOML file, as click defaults."""

from __future__ import annotations

import os
import tomllib
from pathlib import Path
from typing import Any

import click

from clickhouse_sim.formats.project_file import PYPROJECT, read_toml
from clickhouse_sim.formats.text import UndecodableText
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.options.keywords import arguments_of


def check_owner(path: Path) -> None:
    """The file names commands to run, and another user can leave one in a shared parent such as /tmp."""
    if path.parent != Path() and path.stat().st_uid not in (os.geteuid(), 0):
        raise click.UsageError(f"{path} belongs to another user. Use it with --config {path}, or pass --no-config.")


def read_config(path: Path) -> dict[str, Any]:
    """Return the file's options as a `default_map`. Raises UsageError."""
    try:
        return arguments_of(_section(path), path.parent)
    except tomllib.TOMLDecodeError as problem:
        raise click.UsageError(f"{path} is not valid TOML: {problem}.") from None
    except UndecodableText as problem:
        raise click.UsageError(f"{path}: {problem.message}.") from None
    except OSError as problem:
        raise click.UsageError(f"Cannot read {path}: {problem.strerror}.") from None
    except BadOptions as problem:
        raise click.UsageError(f"{path}: {problem}") from None


def _section(path: Path) -> dict[str, Any]:
    table: Any = read_toml(path)
    names = ("tool", "chsim", "verify") if path.name == PYPROJECT or "tool" in table else ("verify",)
    heading = f"[{'.'.join(names)}]"
    for name in names:
        is_shared = path.name == PYPROJECT and name != "verify"
        if not is_shared and (others := sorted(table.keys() - {name})):
            raise BadOptions(f"{others[0]!r} is outside {heading}. Put all options under that heading.")
        if not isinstance(table := table.get(name), dict):
            raise BadOptions(f"There is no {heading} table. Put the options under that heading.")
    return dict(table)
