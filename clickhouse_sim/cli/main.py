"""The top-level command group, which imports each command on first use."""

from __future__ import annotations

from importlib import import_module

import click

import clickhouse_sim
from clickhouse_sim.cli.output.failures import PoliteGroup

# The headings of --help, and under each the commands with their modules in `commands`.
_GROUPS = {
    "Run a cluster and watch it replicate": {
        "play": "play",
        "up": "cluster",
        "insert": "insert",
        "sql": "sql",
        "queue": "queue",
        "log": "log",
        "znodes": "znodes",
        "parts": "parts",
        "status": "cluster",
        "logs": "cluster",
        "down": "cluster",
    },
    "Inject faults": {
        "stop": "cluster",
        "kill": "cluster",
        "start": "cluster",
        "pause": "cluster",
        "resume": "cluster",
        "partition": "cluster",
        "heal": "cluster",
        "fault": "fault",
        "simulate": "simulate",
    },
    "Test a program that writes to ClickHouse": {
        "verify": "verify",
        "merge-reports": "verify",
        "verify-clean": "verify",
        "block-id": "block_id",
    },
    "Diagnose a local or a real cluster": {
        "check": "diagnose",
        "why": "diagnose",
        "rehearse": "diagnose",
        "ui": "diagnose",
        "snapshot": "diagnose",
    },
    "Other commands": {
        "dedupe": "dedupe",
        "broker": "broker",
        "coordinator": "serve",
        "replica": "serve",
        "completion": "completion",
    },
}
_MODULE_OF = {name: module for commands in _GROUPS.values() for name, module in commands.items()}


class _Commands(PoliteGroup):
    """Imports a command when it is needed, and lists the commands under the headings of `_GROUPS`."""

    def format_commands(self, context: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, _MODULE_OF))
        for heading, names in _GROUPS.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), _load(name).get_short_help_str(limit=100)) for name in names])

    def list_commands(self, context: click.Context) -> list[str]:
        return list(_MODULE_OF)

    def get_command(self, context: click.Context, name: str) -> click.Command | None:
        return _load(name) if name in _MODULE_OF else None


def _load(name: str) -> click.Command:
    command = getattr(import_module(f"clickhouse_sim.cli.commands.{_MODULE_OF[name]}"), name.replace("-", "_"))
    assert isinstance(command, click.Command)
    return command


@click.group(cls=_Commands, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.version_option(clickhouse_sim.__version__, prog_name="chsim")
def main() -> None:
    """Run, inspect and test a model of a replicated ClickHouse cluster.

    \b
    chsim up --replicas 3
    chsim insert --create events events.csv --trace
    chsim queue
    chsim down

    Exit codes: 0 success, 1 failure, 2 usage error, 69 service unreachable, 130 Ctrl-C.
    """
