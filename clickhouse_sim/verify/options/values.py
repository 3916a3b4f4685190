"""The values that each option accepts, from the command line, a TOML file or Python. `Options` has the defaults.

The command builds its click options from `PARAMETERS`, also for `--help`, so heavy modules are imported on use.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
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


@dataclass(frozen=True, slots=True)
class Parameter:
    """`limit` applies to each value. `convert` gets the value, or all values of a repeatable option as a tuple."""

    flag: str
    kind: type = str
    limit: Range | Choice | Location | None = None
    convert: Callable[[Any], Any] | None = None
    repeatable: bool = False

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


def _keys(values: tuple[str, ...]) -> dict[str, tuple[str, ...]]:
    keys: dict[str, tuple[str, ...]] = {}
    for value in values:
        table = ""
        for item in value.split(","):
            named, _, column = (part.strip() for part in item.rpartition("="))
            if not (table := named or table) or not column:
                raise BadValue(f"{value!r} is not TABLE=COLUMN[,COLUMN...].")
            keys[table] = (*keys.get(table, ()), column)
    return keys


def _expected_files(values: tuple[str, ...]) -> dict[str, Path]:
    files = {}
    for value in values:
        table, _, path = value.partition("=")
        if not (table := table.strip()) or not path:
            raise BadValue(f"{value!r} is not TABLE=FILE.")
        if table in files:
            raise BadValue(f"{table} is named twice. Put its rows into one file.")
        files[table] = _INPUT_FILE.checked(path)
    return files


def _live_tables(values: tuple[str, ...]) -> dict[str, Path | None] | None:
    if not values:
        return None
    tables = dict.fromkeys(_table_names(tuple(value for value in values if "=" not in value)))
    files = _expected_files(tuple(value for value in values if "=" in value))
    if "none" not in tables:
        return {**tables, **files}
    if len(tables) + len(files) > 1:
        raise BadValue("none states that no other client writes. Omit it, or the tables.")
    return {}


def _names(values: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(name.strip() for value in values for name in value.split(",")))


def _table_names(values: tuple[str, ...]) -> tuple[str, ...]:
    if "" in (names := _names(values)):
        raise BadValue("a table name is empty.")
    return names


def _gap_names(values: tuple[str, ...]) -> tuple[str, ...]:
    from clickhouse_sim.verify.coverage import GAPS

    if unknown := [name for name in _names(values) if name not in GAPS]:
        raise BadValue(f"{unknown[0]!r} is not a gap that can be accepted. Choose from {', '.join(GAPS)}.")
    return _names(values)


def _fault_names(values: tuple[str, ...]) -> tuple[str, ...]:
    from clickhouse_sim.faults.catalog import fault_named
    from replica.api.errors import BadArguments

    try:
        return tuple(dict.fromkeys(fault_named(name).name for name in _names(values)))
    except BadArguments as error:
        raise BadValue(f"{error.message}.") from None


def _sources(values: tuple[str, ...]) -> tuple[str, ...]:
    if not values:
        return ()
    from clickhouse_sim.verify.options.source_names import without_url

    return tuple(map(without_url, values))


def _part(value: str) -> tuple[int, int]:
    found = re.fullmatch(r"([0-9]{1,4})/([0-9]{1,4})", value.strip())
    if not (found and 1 <= int(found[1]) <= int(found[2])):
        raise BadValue(f"{value!r} is not I/N with I from 1 to N, such as 2/3.")
    return int(found[1]), int(found[2])


def _clusters(values: tuple[str, ...]) -> tuple[str, ...]:
    _check_names(values, {})
    return tuple(dict.fromkeys(values))


def _macros(values: tuple[str, ...]) -> dict[str, str]:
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


def _release(text: str) -> str:
    from replica.api.errors import BadArguments
    from replica.definition.metadata.releases import parse_release

    try:
        return parse_release(text)
    except BadArguments as error:
        raise BadValue(f"{error.message}.") from None


def _deployment(name: str) -> str:
    from replica.protocol.configured import DEPLOYMENTS

    return Choice(DEPLOYMENTS).checked(name)


_INPUT_FILE = Location(dir_okay=False)
_OUTPUT_FILE = Location(dir_okay=False, writable=True)
_SECONDS = Range(0.1, 86_400)
# By the name of the field of `Options`. The last four choose the reports, and are not fields.
PARAMETERS = {
    "command": Parameter("command", repeatable=True),
    "schema": Parameter("--schema", limit=_INPUT_FILE),
    "migration": Parameter("--migration", limit=_INPUT_FILE),
    "live": Parameter("--live", convert=_live_tables, repeatable=True),
    "second_copy": Parameter("--second-copy"),
    "against": Parameter("--against", repeatable=True),
    "database": Parameter("--database"),
    "keys": Parameter("--key", convert=_keys, repeatable=True),
    "tables": Parameter("--tables", convert=_table_names, repeatable=True),
    "expect": Parameter("--expect", convert=_expected_files, repeatable=True),
    "assertions": Parameter("--assert", repeatable=True),
    "setup": Parameter("--setup"),
    "teardown": Parameter("--teardown"),
    "more_input": Parameter("--more-input"),
    "driver": Parameter("--driver"),
    "redelivery": Parameter("--redelivery", Duration),
    "isolated": Parameter("--isolated", bool),
    "sources": Parameter("--source", convert=_sources, repeatable=True),
    "unwatched": Parameter("--unwatched", bool),
    "workdir": Parameter("--workdir", limit=Location(file_okay=False)),
    "restart": Parameter("--restart", bool),
    "accept": Parameter("--accept", convert=_gap_names, repeatable=True),
    "until_idle": Parameter("--until-idle", float, _SECONDS),
    "until": Parameter("--until"),
    "linger": Parameter("--linger", float, Range(0, 86_400)),
    "routing": Parameter("--routing", limit=Choice(("sticky", "failover", "failover-in-shard", "round-robin"))),
    "faults": Parameter("--faults", convert=_fault_names, repeatable=True),
    "positions": Parameter("--position", int, Range(1), repeatable=True),
    "statements": Parameter("--statement", int, Range(1), repeatable=True),
    "schedule": Parameter("--schedule"),
    "explore": Parameter("--explore", int, Range(0)),
    "max_positions": Parameter("--max-positions", int, Range(1)),
    "seed": Parameter("--seed", int),
    "exhaustive": Parameter("--exhaustive", bool),
    "fail_fast": Parameter("--fail-fast", bool),
    "budget": Parameter("--budget", Duration),
    "jobs": Parameter("--jobs", int, Range(1, 32)),
    "cold": Parameter("--cold", bool),
    "split": Parameter("--split", convert=_part),
    "replicas": Parameter("--replicas", int, Range(1, 32)),
    "shards": Parameter("--shards", int, Range(1, 32)),
    "clickhouse_config": Parameter("--clickhouse-config", limit=Location(), repeatable=True),
    "port": Parameter("--port", int, Range(0, 65535)),
    "native_port": Parameter("--native-port", int, Range(0, 65535)),
    "clickhouse_version": Parameter("--clickhouse-version", convert=_release),
    "deployment": Parameter("--deployment", convert=_deployment),
    "clusters": Parameter("--cluster", convert=_clusters, repeatable=True),
    "macros": Parameter("--macro", convert=_macros, repeatable=True),
    "timeout": Parameter("--timeout", float, _SECONDS),
    "delay": Parameter("--delay", float, Range(0, 3000)),
    "outage_attempts": Parameter("--outage-attempts", int, Range(1)),
    "outage_seconds": Parameter("--outage-seconds", float, _SECONDS),
    "verbose": Parameter("--verbose", bool),
    "output": Parameter("--format", limit=Choice(("pretty", "json"))),
    "junit": Parameter("--junit", limit=_OUTPUT_FILE),
    "html": Parameter("--html", limit=_OUTPUT_FILE),
}
