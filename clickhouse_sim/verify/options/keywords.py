"""Check the options that come by name, from a TOML file or from Python, and those that exclude each other."""

from __future__ import annotations

import difflib
import keyword
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from clickhouse_sim.verify.options import PARAMETERS
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.options.values import Duration, Location, Parameter


def check_topology(given: Mapping[str, Any]) -> None:
    """Raise BadOptions if options that were given in one place describe the cluster twice."""
    if given.get("clickhouse_config") and given.keys() & {"shards", "replicas"}:
        raise BadOptions("The ClickHouse configuration decides --shards and --replicas: omit it or them.")


def check_program(given: Mapping[str, Any]) -> None:
    """Raise BadOptions unless there is either a command or a migration."""
    if given.get("command") and given.get("migration"):
        raise BadOptions("--migration stands in for the program: omit it, or the command.")
    if not (given.get("command") or given.get("migration")):
        raise BadOptions("Missing argument COMMAND: give the program and its arguments, or --migration PATH.")
    for name in ("since", "latest", "runner"):
        if given.get(name) and not given.get("migration"):
            raise BadOptions(f"--{name} describes the files of --migration: add that, or omit it.")


def arguments_of(
    values: Mapping[str, Any], folder: Path, parameters: Mapping[str, Parameter] = PARAMETERS
) -> dict[str, Any]:
    """Check the names and types of values from TOML or Python, and return them as `Parameter.parsed` takes them.

    Each option is accepted by its flag or its name in `Options`. Paths are relative to `folder`. Raises BadOptions.
    """
    known = {
        spelling.lstrip("-").replace("_", "-"): name
        for name, parameter in parameters.items()
        for spelling in (parameter.flag, name)
    }
    arguments = {}
    for key, value in values.items():
        if (name := known.get(key.replace("_", "-"))) is None:
            similar = difflib.get_close_matches(key.lower().replace("_", "-"), known, 1)
            similar += [known[each] for each in similar if keyword.iskeyword(each)]
            advice = f"Did you mean {' or '.join(map(repr, similar))}?" if similar else "See chsim verify --help-all."
            raise BadOptions(f"Unknown option {key!r}. {advice}")
        if name in arguments:
            raise BadOptions(f"{key!r} is also set under another name. Keep one of them.")
        arguments[name] = _argument(key, value, name, folder)
    return arguments


def _argument(key: str, value: Any, name: str, folder: Path) -> Any:
    parameter = PARAMETERS[name]
    if name == "command" and isinstance(value, str):
        return ["sh", "-c", value]
    if not parameter.repeatable:
        value = _typed(key, value, parameter)
        return _path(value, folder) if isinstance(parameter.limit, Location) else value
    if parameter.is_mapping and isinstance(value, Mapping):
        value = [f"{table}={','.join(_items(key, each, parameter))}" for table, each in value.items()]
    items = _items(key, value, parameter)
    if name in ("expect", "live"):
        parts = (each.partition("=") for each in items)
        return [table + equals + (path and _path(path, folder)) for table, equals, path in parts]
    return [_path(each, folder) for each in items] if isinstance(parameter.limit, Location) else items


def _items(key: str, value: Any, parameter: Parameter) -> list[Any]:
    return [_typed(key, each, parameter) for each in (value if isinstance(value, list | tuple) else [value])]


def _typed(key: str, value: Any, parameter: Parameter) -> Any:
    """Refuse a value of another type, instead of reading `true` as 1 or 2.5 as 2."""
    value = os.fspath(value) if isinstance(value, os.PathLike) else value
    if parameter.kind is bool:
        is_valid, expected = isinstance(value, bool), "true or false"
    elif parameter.kind is int:
        is_valid, expected = type(value) is int, "an integer"
    elif parameter.kind is float:
        is_valid, expected = type(value) in (int, float), "a number"
    elif parameter.kind is Duration:
        is_valid, expected = type(value) in (int, float, str), 'a number of seconds or a string such as "5m"'
    else:
        is_valid, expected = isinstance(value, str) and "\0" not in value, "a string in quotes"
    if not is_valid:
        if parameter.repeatable:
            expected += ", or a list of them"
        raise BadOptions(f"{key!r} must be {expected}, not {value!r}.")
    return value


def _path(text: str, folder: Path) -> str:
    return str(folder / os.path.expanduser(text))
