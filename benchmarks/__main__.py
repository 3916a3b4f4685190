"""`scripts/bench [NAMES]`: run benchmarks and print one table of results."""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable
from functools import partial
from types import FrameType

import click

from benchmarks import machine
from benchmarks.processes import NotMeasured
from benchmarks.report import Row, show

_NAMES = (
    "hash",
    "cli",
    "simulate",
    "play",
    "dedupe",
    "broker",
    "insert",
    "http",
    "stages",
    "native",
    "select",
    "statements",
    "costs",
    "ordinary",
    "verify",
    "proxy",
    "relay",
    "check",
    "one-url",
    "rehearse",
    "catch-up",
    "scaling",
    "coordinator",
    "memory",
)
_LONG = (
    "kinds",
    "verify-times",
    "verify-migration",
    "verify-cpu",
    "verify-until",
    "verify-api",
    "verify-warm",
    "verify-batches",
)


@click.command()
@click.argument("names", nargs=-1, type=click.Choice(_NAMES + _LONG))
@click.option(
    "--inserts",
    type=click.IntRange(min=1),
    default=100,
    show_default=True,
    help="insert, http, stages: one-row blocks per round.",
)
@click.option(
    "--absent-for",
    type=click.IntRange(min=1),
    default=1000,
    show_default=True,
    help="catch-up: inserts that the replica misses.",
)
@click.option(
    "--zookeeper",
    is_flag=True,
    help="insert, http, catch-up: run both systems on Apache ZooKeeper instead of the built-in coordinator.",
)
@click.option(
    "--passes",
    type=click.IntRange(min=1),
    default=3,
    show_default=True,
    help="verify-cpu, verify-until, verify-api, verify-warm: passes of each command, whose median counts.",
)
def main(names: tuple[str, ...], inserts: int, absent_for: int, zookeeper: bool, passes: int) -> None:
    """Run the named benchmarks, or all of them, against their baselines.

    "kinds" and those that begin with "verify-" are slow, and run only if they are named.

    Missing baselines are reported with an install command. Servers listen on loopback, use temporary directories,
    and are stopped and removed on exit.
    """
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, _interrupt)
    on = machine.description()
    rows: list[Row] = []
    status = 0
    try:
        for name in names or _NAMES:
            click.echo(f"{name} …", err=True)
            try:
                rows += _bench(name, inserts, absent_for, zookeeper, passes)()
            except NotMeasured as problem:
                rows.append(Row(name, "failed", str(problem)))
                status = 1
    except KeyboardInterrupt:
        click.echo("Interrupted; all servers were stopped.", err=True)
        status = 130
    if rows:
        show(rows, on)
    sys.exit(status)


def _bench(name: str, inserts: int, absent_for: int, on_zookeeper: bool, passes: int) -> Callable[[], list[Row]]:
    """Each is imported when it runs: a bench measures no import of another."""
    match name:
        case "hash":
            from benchmarks.hashing import hashing

            return hashing
        case "cli":
            from benchmarks.start_up import cli

            return cli
        case "simulate":
            from benchmarks.simulation import simulation

            return simulation
        case "play":
            from benchmarks.play import play

            return play
        case "dedupe":
            from benchmarks.dedupe import dedupe

            return dedupe
        case "broker":
            from benchmarks.partition_log import broker

            return broker
        case "insert":
            from benchmarks.insert import insert

            return lambda: insert(inserts, on_zookeeper=on_zookeeper)
        case "http":
            from benchmarks.http_interface import http_interface

            return lambda: http_interface(inserts, on_zookeeper=on_zookeeper)
        case "stages":
            from benchmarks.stages import stages

            return lambda: stages(inserts)
        case "native":
            from benchmarks.native_protocol import native_protocol

            return lambda: native_protocol(inserts)
        case "proxy":
            from benchmarks.verify_proxy import verify_proxy

            return verify_proxy
        case "relay":
            from benchmarks.verify_relay import verify_relay

            return verify_relay
        case "select":
            from benchmarks.selects import selects

            return selects
        case "statements":
            from benchmarks.statements import statements

            return statements
        case "costs":
            from benchmarks.costs import costs

            return costs
        case "kinds":
            from benchmarks.costs import kinds

            return kinds
        case "ordinary":
            from benchmarks.ordinary import ordinary

            return ordinary
        case "check":
            from benchmarks.inspection import inspection

            return inspection
        case "one-url":
            from benchmarks.one_url import one_url

            return one_url
        case "rehearse":
            from benchmarks.rehearsal import rehearsal

            return rehearsal
        case "verify":
            from benchmarks.verification import verification

            return verification
        case "verify-times":
            from benchmarks.verify_times import verify_times

            return verify_times
        case "verify-migration":
            from benchmarks.migration_times import verify_migration

            return verify_migration
        case "verify-cpu":
            from benchmarks.verify_costs import verify_cpu

            return partial(verify_cpu, passes)
        case "verify-until":
            from benchmarks.verify_costs import verify_until

            return partial(verify_until, passes)
        case "verify-api":
            from benchmarks.verify_costs import verify_api

            return partial(verify_api, passes)
        case "verify-warm":
            from benchmarks.verify_costs import verify_warm

            return partial(verify_warm, passes)
        case "verify-batches":
            from benchmarks.verification import many_batches

            return many_batches
        case "scaling":
            from benchmarks.scaling import scaling

            return scaling
        case "coordinator":
            from benchmarks.coordinator import coordinator

            return coordinator
        case "memory":
            from benchmarks.memory import memory

            return memory
        case _:
            from benchmarks.catch_up import catch_up

            return lambda: catch_up(absent_for, on_zookeeper=on_zookeeper)


def _interrupt(_number: int, _frame: FrameType | None) -> None:
    """Once: what is being stopped then is not to be interrupted again."""
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    raise KeyboardInterrupt


if __name__ == "__main__":
    main()
