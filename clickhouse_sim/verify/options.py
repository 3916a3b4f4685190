"""What to verify, and the command that repeats one run of it."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from pathlib import Path

from clickhouse_sim.access.redaction import redacted_command

_SELECTS_RUNS = ("faults", "positions", "max_positions", "seed", "statements", "schedule", "explore")


class BadOptions(Exception):
    """The schema, a key, a position or the command cannot be used."""


@dataclass(frozen=True, slots=True)
class Options:
    """The options of `chsim verify`. `keys` maps table names to columns. Empty `faults` means the default ones."""

    command: tuple[str, ...]
    schema: Path | None = None
    keys: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    faults: tuple[str, ...] = ()
    positions: tuple[int, ...] = ()
    max_positions: int = 10
    seed: int = 0
    replicas: int = 3
    port: int = 0
    native_port: int = 0
    clickhouse_version: str = "current"
    timeout: float = 120.0
    delay: float = 5.0
    statements: tuple[int, ...] = ()
    schedule: str = ""
    explore: int = 0
    routing: str = "failover"
    outage_attempts: int = 10
    outage_seconds: float = 10.0
    restart: bool = False
    until_idle: float | None = None
    until: str = ""
    setup: str = ""
    expect: Mapping[str, Path] = field(default_factory=dict)
    assertions: tuple[str, ...] = ()
    tables: tuple[str, ...] = ()

    def repeat_command(self, fault: str, position: int, statement: int = 0, schedule: str = "") -> str:
        words = ["chsim", "verify"]
        for each in fields(self):
            if (
                each.name not in ("command", "keys", "expect", *_SELECTS_RUNS)
                and (value := getattr(self, each.name)) != each.default
            ):
                words += [f"--{each.name.replace('_', '-')}", str(value)]
        for table, columns in self.keys.items():
            words += ["--key", f"{table}={','.join(columns)}"]
        words += ["--faults", fault] * bool(fault) + ["--position", str(position)] * bool(position)
        words += ["--statement", str(statement)] * bool(statement) + ["--schedule", schedule] * bool(schedule)
        return f"{shlex.join(words)} -- {redacted_command(self.command)}"
