"""What to verify, and the command that repeats one run of it."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from itertools import pairwise
from pathlib import Path

from clickhouse_sim.access.redaction import redacted, redacted_command

_SELECTS_RUNS = (
    "faults",
    "positions",
    "max_positions",
    "seed",
    "statements",
    "schedule",
    "explore",
    "jobs",
    "split",
    "fail_fast",
    "budget",
    "exhaustive",
)
_REPEATABLE = (
    "keys",
    "expect",
    "assertions",
    "tables",
    "clusters",
    "macros",
    "clickhouse_config",
    "accept",
    "sources",
    "live",
)
MODEL_ONLY = (
    "replicas",
    "shards",
    "clickhouse_version",
    "clickhouse_config",
    "clusters",
    "macros",
    "jobs",
    "deployment",
)
_FREE_TEXT = ("--setup", "--teardown", "--more-input", "--driver", "--second-copy", "--until", "--assert")
_HANG_SHARE = 0.6  # of an outage


def without_password(url: str) -> str:
    """Return the URL of a server in a form that works with CLICKHOUSE_PASSWORD."""
    address, _, query = url.strip().partition("?")
    kept = "&".join(pair for pair in query.split("&") if pair.startswith(("user=", "native_port=")))
    return re.sub(r"(://[^:]*):.*@", r"\1@", address) + (f"?{kept}" if kept else "")


@dataclass(frozen=True, slots=True)
class Options:
    """The options of `chsim verify`. `keys` maps table names to columns. Empty `faults` means the default ones.

    With `migration`, `command` is empty until the verification sets its own.
    """

    command: tuple[str, ...]
    schema: Path | None = None
    keys: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    faults: tuple[str, ...] = ()
    positions: tuple[int, ...] = ()
    max_positions: int | None = None
    seed: int = 0
    replicas: int = 3
    port: int = 0
    native_port: int = 0
    clickhouse_version: str | None = None  # the current one, and a pass must also hold for the earlier ones
    timeout: float = 120.0
    delay: float = 5.0
    statements: tuple[int, ...] = ()
    schedule: str = ""
    explore: int = 0
    routing: str = "failover"
    outage_attempts: int = 10
    outage_seconds: float = 10.0
    restart: bool | None = None  # None restarts the program, although the user has not said that anything does
    until_idle: float | None = None
    until: str = ""
    setup: str = ""
    expect: Mapping[str, Path] = field(default_factory=dict)
    assertions: tuple[str, ...] = ()
    tables: tuple[str, ...] = ()
    workdir: Path | None = None
    no_config: bool = False  # a configuration file exists, and the repeat command must not apply it
    clusters: tuple[str, ...] = ()
    macros: Mapping[str, str] = field(default_factory=dict)
    shards: int | None = None  # one, although the user has not said so
    clickhouse_config: tuple[Path, ...] = ()
    accept: tuple[str, ...] = ()
    fail_fast: bool = False
    jobs: int | None = None  # as many as the machine and the program allow
    split: tuple[int, int] | None = None  # a part, from 1, and the number of parts
    linger: float = 0.0
    against: tuple[str, ...] = field(default=(), repr=False)  # they may have passwords
    database: str = ""
    deployment: str = "default"
    budget: float | None = None  # in seconds
    exhaustive: bool = False
    cold: bool = False
    teardown: str = ""
    more_input: str = ""
    driver: str = ""
    redelivery: float | None = None  # in seconds
    isolated: bool = False
    sources: tuple[str, ...] = ()
    unwatched: bool = False
    migration: Path | None = None
    live: Mapping[str, Path | None] | None = None  # None leaves the choice to verify, and `--live none` is empty
    second_copy: str = ""

    @property
    def shown_command(self) -> str:
        return shlex.join(["--migration", str(self.migration)]) if self.migration else redacted_command(self.command)

    @property
    def is_restarted(self) -> bool:
        """True if the user has stated that a program that fails or dies is started again."""
        return bool(self.migration) if self.restart is None else self.restart

    @property
    def is_daemon(self) -> bool:
        return self.until_idle is not None or bool(self.until or self.driver)

    @property
    def hang_seconds(self) -> float:
        """How long an insert hangs before a kill. By default, a timer of five seconds fires meanwhile."""
        return _HANG_SHARE * self.outage_seconds

    @property
    def runs_every_cell(self) -> bool:
        """A fault or place that the user names always runs."""
        return bool(self.exhaustive or self.faults or self.positions or self.statements or self.schedule)

    def on_servers(self, urls: tuple[str, ...]) -> Options:
        """Return these options with `--against`, and without those that describe the model.

        One shard, one job, and one replica beside one URL are true of the servers too, and stay.
        """
        defaults = Options((), shards=1 if self.shards == 1 else None, jobs=1 if self.jobs == 1 else None)
        if self.replicas == len(urls) == 1:
            defaults = replace(defaults, replicas=1)
        return replace(self, against=urls, **{name: getattr(defaults, name) for name in MODEL_ONLY})

    def repeat_command(self, fault: str, position: int, statement: int = 0, schedule: str = "") -> str:
        """Return the command line for one run, without credentials."""
        words = self._common_words()
        if schedule:
            words += ["--schedule", schedule]
        else:
            if fault:
                words += ["--faults", fault]
            if position:
                words += ["--position", str(position)]
            elif statement:
                words += ["--statement", str(statement)]
        return shlex.join(words) if self.migration else f"{shlex.join(words)} -- {self.shown_command}"

    def _common_words(self) -> list[str]:
        """Return the command with the options that differ from their defaults, except those that select runs."""
        words = ["chsim", "verify", *(word for url in self.against for word in ("--against", without_password(url)))]
        for option in fields(self):
            if option.name in ("command", "against", *_REPEATABLE, *_SELECTS_RUNS):
                continue
            if (value := getattr(self, option.name)) != option.default:
                flag = f"--{'no-' if value is False else ''}{option.name.replace('_', '-')}"
                words += [flag] if isinstance(value, bool) else [flag, str(value)]
        if self.jobs == 1:
            words += ["--jobs", "1"]
        repeated = {
            "--key": [f"{table}={','.join(columns)}" for table, columns in self.keys.items()],
            "--expect": [f"{table}={path}" for table, path in self.expect.items()],
            "--assert": list(self.assertions),
            "--tables": [",".join(self.tables)] if self.tables else [],
            "--clickhouse-config": list(map(str, self.clickhouse_config)),
            "--accept": list(self.accept),
            "--source": list(self.sources),
            "--cluster": list(self.clusters),
            "--macro": [f"{name}={value}" for name, value in self.macros.items()],
        }
        if self.live is not None:
            repeated["--live"] = [f"{table}={path}" if path else table for table, path in self.live.items()] or [
                "none"
            ]
        words += [word for flag, values in repeated.items() for value in values for word in (flag, value)]
        # Only SQL and shell text hold credentials. Elsewhere, `--key password=id` would be mistaken for one.
        return [redacted(word) if flag in _FREE_TEXT else word for flag, word in pairwise(["", *words])]
