"""Describe an option, and check and convert the values that it accepts.

`--help` imports this module, so the conversions import heavy modules on use.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Sequence
from enum import StrEnum
from pathlib import Path
from typing import Any, NamedTuple

from clickhouse_sim.verify.options.errors import BadValue


class Range(NamedTuple):
    low: float
    high: float | None = None

    def checked(self, number: float) -> float:
        if not (self.low <= number and (self.high is None or number <= self.high)):
            bounds = f"x>={self.low}" if self.high is None else f"{self.low}<=x<={self.high}"
            raise BadValue(f"{number} is not in the range {bounds}.")
        return number


class Choice(NamedTuple):
    names: Sequence[str]

    def checked(self, name: str) -> str:
        if name not in self.names:
            raise BadValue(f"{name!r} is not one of {', '.join(map(repr, self.names))}.")
        return name


class Location(NamedTuple):
    """A path to read, which must exist, or one to write."""

    file_okay: bool = True
    dir_okay: bool = True
    writable: bool = False

    def checked(self, text: str | Path) -> Path:
        if not os.path.exists(text):
            problem = "" if self.writable else "does not exist"
        elif os.path.isdir(text) and not self.dir_okay:
            problem = "is a directory"
        elif os.path.isfile(text) and not self.file_okay:
            problem = "is a file"
        elif not os.access(text, os.W_OK if self.writable else os.R_OK):
            problem = "is not writable" if self.writable else "is not readable"
        else:
            problem = ""
        if problem:
            raise BadValue(f"Path {str(text)!r} {problem}.")
        return Path(text)


class Duration:
    """The type of seconds that are given as a number or as a text such as 90s, 5m or 1h30m."""


class Group(StrEnum):
    """The headings of `--help-all`, in order."""

    COMMON = "Common options"
    PROGRAM = "The program"
    SOURCE = "Its source"
    OTHER_CLIENTS = "Migrations and other clients"
    RESULT = "The right result"
    CLUSTER = "The cluster"
    SERVER = "A real server"
    FAULTS = "Faults"
    REPORTS = "Reports and stored options"


class Parameter(NamedTuple):
    """An option. `limit` applies to each value. `convert` gets the value, or a tuple of all if it is repeatable."""

    flag: str
    group: Group
    kind: type = str
    limit: Range | Choice | Location | None = None
    convert: Callable[[Any], Any] | None = None
    repeatable: bool = False
    is_mapping: bool = False  # its values are NAME=VALUE, so TOML and Python may also give a table
    off_flag: str = ""
    help: str = ""
    metavar: str | None = None
    show_default: bool = False
    is_model_only: bool = False  # it describes the throwaway cluster, and has no place beside --against
    selects_runs: bool = False  # the command that repeats one run leaves it out
    is_secret: bool = False  # it may have a password, and is never shown as it was given
    # SQL or shell text, whose credentials are hidden. In another option, `--key password=id` would look like one.
    is_free_text: bool = False

    def parsed(self, value: Any) -> Any:
        """Return a value of the right type in the form that `Options` stores. Raises BadOptions."""
        value = tuple(map(self._checked, value)) if self.repeatable else self._checked(value)
        return self.convert(value) if self.convert else value

    def _checked(self, value: Any) -> Any:
        if self.limit is not None:
            value = self.limit.checked(value)
        if self.kind is Duration:
            return seconds_of(value)
        return float(value) if self.kind is float else value


def seconds_of(duration: str | float) -> float:
    """Raises BadValue."""
    number = r"([0-9]{1,9}(?:\.[0-9]+)?) ?"
    found = re.fullmatch(rf"(?:{number}h ?)?(?:{number}m(?:in)? ?)?(?:{number}s)?|{number}", str(duration).strip())
    amounts = found.groups(default="0") if found else ()
    seconds = sum(float(amount) * unit for amount, unit in zip(amounts, (3600, 60, 1, 1), strict=False))
    if not seconds:
        raise BadValue(f"{duration!r} is not a duration above zero, such as 90s, 5m or 1h30m.")
    return seconds


def key_columns(values: tuple[str, ...]) -> dict[str, tuple[str, ...]]:
    keys: dict[str, tuple[str, ...]] = {}
    for value in values:
        table = ""
        for item in value.split(","):
            named, _, column = (part.strip() for part in item.rpartition("="))
            if not (table := named or table) or not column:
                raise BadValue(f"{value!r} is not TABLE=COLUMN[,COLUMN...].")
            keys[table] = (*keys.get(table, ()), column)
    return keys


def expected_files(values: tuple[str, ...]) -> dict[str, Path]:
    files = {}
    for value in values:
        table, _, path = value.partition("=")
        if not (table := table.strip()) or not path:
            raise BadValue(f"{value!r} is not TABLE=FILE.")
        if table in files:
            raise BadValue(f"{table} is named twice. Put its rows into one file.")
        files[table] = INPUT_FILE.checked(path)
    return files


def live_tables(values: tuple[str, ...]) -> dict[str, Path | None] | None:
    if not values:
        return None
    tables = dict.fromkeys(table_names(tuple(value for value in values if "=" not in value)))
    files = expected_files(tuple(value for value in values if "=" in value))
    if "none" not in tables:
        return {**tables, **files}
    if len(tables) + len(files) > 1:
        raise BadValue("none states that no other client writes. Omit it, or the tables.")
    return {}


def _names(values: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(name.strip() for value in values for name in value.split(",")))


def table_names(values: tuple[str, ...]) -> tuple[str, ...]:
    if "" in (names := _names(values)):
        raise BadValue("a table name is empty.")
    return names


def gap_names(values: tuple[str, ...]) -> tuple[str, ...]:
    from clickhouse_sim.verify.coverage import GAPS

    if unknown := [name for name in _names(values) if name not in GAPS]:
        raise BadValue(f"{unknown[0]!r} is not a gap that can be accepted. Choose from {', '.join(GAPS)}.")
    return _names(values)


def fault_names(values: tuple[str, ...]) -> tuple[str, ...]:
    from clickhouse_sim.faults.catalog import fault_named
    from replica.api.errors import BadArguments

    try:
        return tuple(dict.fromkeys(fault_named(name).name for name in _names(values)))
    except BadArguments as error:
        raise BadValue(f"{error.message}.") from None


def source_names(values: tuple[str, ...]) -> tuple[str, ...]:
    if not values:
        return ()
    from clickhouse_sim.verify.options.source_names import without_url

    return tuple(map(without_url, values))


def part_of_split(value: str) -> tuple[int, int]:
    found = re.fullmatch(r"([0-9]{1,4})/([0-9]{1,4})", value.strip())
    if not (found and 1 <= int(found[1]) <= int(found[2])):
        raise BadValue(f"{value!r} is not I/N with I from 1 to N, such as 2/3.")
    return int(found[1]), int(found[2])


def cluster_names(values: tuple[str, ...]) -> tuple[str, ...]:
    _check_names(values, {})
    return tuple(dict.fromkeys(values))


def variable_values(values: tuple[str, ...]) -> dict[str, str]:
    variables: dict[str, str] = {}
    for text in values:
        name, equals, value = text.partition("=")
        if not (name and equals):
            raise BadValue(f"{name or text!r} is not NAME=VALUE. For an empty value, end with the = sign.")
        if variables.setdefault(name, value) != value:
            raise BadValue(f"{name} has two values. Keep one of them.")
    return variables


def macro_values(values: tuple[str, ...]) -> dict[str, str]:
    macros: dict[str, str] = {}
    for text in values:
        name, equals, value = text.partition("=")
        if not equals:
            raise BadValue(f"{text!r} is not NAME=VALUE, as in shard=01.")
        if macros.setdefault(name, value) != value:
            raise BadValue(f"{name} has two values. Keep one of them.")
    _check_names((), macros)
    return macros


def _check_names(clusters: tuple[str, ...], macros: dict[str, str]) -> None:
    if not (clusters or macros):
        return
    from replica.api.errors import BadArguments
    from replica.protocol.macros import ConfiguredNames

    try:
        ConfiguredNames(clusters, macros)
    except BadArguments as error:
        raise BadValue(f"{error.message}.") from None


def release_name(text: str) -> str:
    from replica.api.errors import BadArguments
    from replica.definition.metadata.releases import parse_release

    try:
        return parse_release(text)
    except BadArguments as error:
        raise BadValue(f"{error.message}.") from None


def deployment_name(name: str) -> str:
    from replica.protocol.configured import DEPLOYMENTS

    return Choice(DEPLOYMENTS).checked(name)


INPUT_FILE = Location(dir_okay=False)
OUTPUT_FILE = Location(dir_okay=False, writable=True)
SECONDS = Range(0.1, 86_400)
