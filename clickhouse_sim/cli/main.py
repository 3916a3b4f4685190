"""The top-level command group, which imports each command on first use."""

from __future__ import annotations

from importlib import import_module

import click

import clickhouse_sim
from clickhouse_sim.cli.output.failures import PoliteGroup

_MODULE_OF = {
    "verify": "verify",
    "merge-reports": "verify",
    "verify-clean": "verify",
    "up": "cluster",
    "down": "cluster",
    "status": "cluster",
    "kill": "cluster",
    "start": "cluster",
    "pause": "cluster",
    "resume": "cluster",
    "partition": "cluster",
    "heal": "cluster",
    "fault": "fault",
    "logs": "cluster",
    "sql": "data",
    "insert": "data",
    "block-id": "block_id",
    "why": "diagnose",
    "check": "diagnose",
    "rehearse": "diagnose",
    "ui": "diagnose",
    "snapshot": "diagnose",
    "queue": "inspect",
    "log": "inspect",
    "parts": "inspect",
    "znodes": "znodes",
    "dedupe": "dedupe",
    "simulate": "simulate",
    "broker": "broker",
    "coordinator": "serve",
    "replica": "serve",
    "completion": "completion",
}


class _Commands(PoliteGroup):
    """The commands, in the order in which one comes to need them."""

    def list_commands(self, context: click.Context) -> list[str]:
        return list(_MODULE_OF)

    def get_command(self, context: click.Context, name: str) -> click.Command | None:
        if name not in _MODULE_OF:
            return None
        command = getattr(import_module(f"clickhouse_sim.cli.commands.{_MODULE_OF[name]}"), name.replace("-", "_"))
        assert isinstance(command, click.Command)
        return command


@click.group(cls=_Commands, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.version_option(clickhouse_sim.__version__, prog_name="chsim")
def main() -> None:
    """Run, inspect and test a model of a replicated ClickHouse cluster.

    \b
    chsim verify --schema schema.sql -- python loader.py
    chsim up --replicas 3
    chsim sql "SELECT 1"
    chsim down

    Exit codes: 0 success, 1 failure, 2 usage error, 69 service unreachable, 130 Ctrl-C.
    """
