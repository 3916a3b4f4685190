"""Options of `chsim verify` from a TOML file or from Python, as click defaults.

Only names and types are checked here. The values pass through the same click parameters as a command line does.
"""

from __future__ import annotations

import difflib
import keyword
import os
import tomllib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import click

from clickhouse_sim.cli.commands.options import Duration
from clickhouse_sim.formats.text import UndecodableText, text_of

_PYPROJECT = "pyproject.toml"
_MAPPINGS = ("keys", "expect", "macros")


def find_config() -> Path | None:
    """Return the nearest chsim.toml or pyproject.toml at or above the working directory, if it is meant for chsim."""
    try:
        here = Path.cwd()
    except FileNotFoundError:
        return None
    for folder in (here, *here.parents):
        for name in ("chsim.toml", _PYPROJECT):
            if os.path.isfile(path := Path(os.path.relpath(folder / name))):
                return path if name != _PYPROJECT or _has_section(path) else None
        if os.path.exists(folder / ".git"):
            break
    return None


def check_owner(path: Path) -> None:
    """The file names commands to run, and another user can leave one in a shared parent such as /tmp."""
    if path.parent != Path() and path.stat().st_uid not in (os.geteuid(), 0):
        raise click.UsageError(f"{path} belongs to another user. Use it with --config {path}, or pass --no-config.")


def read_config(path: Path, parameters: Sequence[click.Parameter]) -> dict[str, Any]:
    """Return the file's options as a `default_map`. Raises UsageError."""
    try:
        return defaults_of(_section(path), parameters, path.parent)
    except tomllib.TOMLDecodeError as problem:
        raise click.UsageError(f"{path} is not valid TOML: {problem}.") from None
    except UndecodableText as problem:
        raise click.UsageError(f"{path}: {problem.message}.") from None
    except OSError as problem:
        raise click.UsageError(f"Cannot read {path}: {problem.strerror}.") from None
    except click.UsageError as problem:
        raise click.UsageError(f"{path}: {problem.message}") from None


def defaults_of(values: Mapping[str, Any], parameters: Sequence[click.Parameter], folder: Path) -> dict[str, Any]:
    """Accept each option by its flag or its name in `Options`. Paths are relative to `folder`. Raises UsageError."""
    known = {
        name.lstrip("-").replace("_", "-"): each
        for each in parameters
        for name in (*each.opts, each.name)
        if not each.is_eager
    }
    defaults = {}
    for key, value in values.items():
        if (parameter := known.get(key.replace("_", "-"))) is None:
            similar = difflib.get_close_matches(key.lower().replace("_", "-"), known, 1)
            similar += [known[each].name or "" for each in similar if keyword.iskeyword(each)]
            advice = f"Did you mean {' or '.join(map(repr, similar))}?" if similar else "See chsim verify --help-all."
            raise click.UsageError(f"Unknown option {key!r}. {advice}")
        if parameter.name in defaults:
            raise click.UsageError(f"{key!r} is also set under another name. Keep one of them.")
        defaults[parameter.name] = _default(key, value, parameter, folder)
    return defaults


def _has_section(path: Path) -> bool:
    """A broken pyproject.toml is an error only if it mentions the section."""
    try:
        tools = _document(path).get("tool")
    except (ValueError, UndecodableText):
        return b"tool.chsim" in path.read_bytes()
    except OSError:
        return False
    return isinstance(tools, dict) and "chsim" in tools


def _document(path: Path) -> dict[str, Any]:
    return tomllib.loads(text_of(path.read_bytes()))


def _section(path: Path) -> dict[str, Any]:
    table: Any = _document(path)
    names = ("tool", "chsim", "verify") if path.name == _PYPROJECT or "tool" in table else ("verify",)
    heading = f"[{'.'.join(names)}]"
    for name in names:
        is_shared = path.name == _PYPROJECT and name != "verify"
        if not is_shared and (others := sorted(table.keys() - {name})):
            raise click.UsageError(f"{others[0]!r} is outside {heading}. Put all options under that heading.")
        if not isinstance(table := table.get(name), dict):
            raise click.UsageError(f"There is no {heading} table. Put the options under that heading.")
    return dict(table)


def _default(key: str, value: Any, parameter: click.Parameter, folder: Path) -> Any:
    if parameter.name == "command" and isinstance(value, str):
        return ["sh", "-c", value]
    if not parameter.multiple and parameter.nargs == 1:
        value = _checked(key, value, parameter)
        return _path(value, folder) if isinstance(parameter.type, click.Path) else value
    if parameter.name in _MAPPINGS and isinstance(value, Mapping):
        value = [f"{table}={','.join(_items(key, each, parameter))}" for table, each in value.items()]
    items = _items(key, value, parameter)
    if parameter.name == "expect":
        parts = (each.partition("=") for each in items)
        return [table + equals + (path and _path(path, folder)) for table, equals, path in parts]
    return [_path(each, folder) for each in items] if isinstance(parameter.type, click.Path) else items


def _items(key: str, value: Any, parameter: click.Parameter) -> list[Any]:
    return [_checked(key, each, parameter) for each in (value if isinstance(value, list | tuple) else [value])]


def _checked(key: str, value: Any, parameter: click.Parameter) -> Any:
    """click would read `true` as 1 and 2.5 as 2."""
    value = os.fspath(value) if isinstance(value, os.PathLike) else value
    match parameter.type:
        case click.types.BoolParamType():
            is_valid, expected = isinstance(value, bool), "true or false"
        case click.types.IntParamType():
            is_valid, expected = type(value) is int, "an integer"
        case click.types.FloatParamType():
            is_valid, expected = type(value) in (int, float), "a number"
        case Duration():
            is_valid, expected = type(value) in (int, float, str), 'a number of seconds or a string such as "5m"'
        case _:
            is_valid, expected = isinstance(value, str) and "\0" not in value, "a string in quotes"
    if not is_valid:
        if parameter.multiple or parameter.nargs != 1:
            expected += ", or a list of them"
        raise click.UsageError(f"{key!r} must be {expected}, not {value!r}.")
    return value


def _path(text: str, folder: Path) -> str:
    return str(folder / os.path.expanduser(text))
