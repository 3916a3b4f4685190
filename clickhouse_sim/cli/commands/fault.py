"""The `fault` command."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from clickhouse_sim.cli.commands.options import FiniteRange, cluster_folder, output_format, parsed_as, replica_option

if TYPE_CHECKING:
    from clickhouse_sim.cli.output.render import Renderer


@click.command()
@click.argument("names", nargs=-1, callback=parsed_as("faults"), metavar="[NAME]...")
@click.option("--list", "describe", is_flag=True, help="Describe all faults.")
@click.option("--clear", is_flag=True, help="Disarm all faults.")
@replica_option("Replica to act on. Default: the first running one to arm, all of them to show or clear.")
@click.option("--table", default="", help="Fire only for this table.")
@click.option(
    "--statement",
    default="",
    metavar="TEXT",
    help="Fire at a statement that contains this text, instead of at an insert.",
)
@click.option("--skip", type=click.IntRange(0), default=0, help="Let the fault's point pass this many times first.")
@click.option(
    "--delay",
    type=FiniteRange(0, 3000),
    default=5.0,
    show_default=True,
    help="Seconds that a response is delayed, or a request held at most.",
)
@cluster_folder
@output_format
def fault(
    names: tuple[str, ...],
    describe: bool,
    clear: bool,
    replica: str | None,
    table: str,
    statement: str,
    skip: int,
    delay: float,
    folder: Path,
    renderer: Renderer,
) -> None:
    """Make a statement fail at an exact point.

    \b
    chsim fault --list
    chsim fault lost-response --replica r1
    chsim fault kill-after-commit --table events --skip 2
    chsim fault proxy-504-after --statement "EXCHANGE TABLES"

    A fault fires once. Without NAME, shows the faults that are armed or have fired. The fault lost-disk deletes all
    parts of the replica.
    """
    from clickhouse_sim.cli.actions.fault import describe_faults, run_fault_commands
    from clickhouse_sim.sql.text.table_name import parse_table_name
    from replica.api.commands import ArmFault

    if describe + clear + bool(names) > 1:
        raise click.UsageError("Give only one of NAME, --list and --clear.")
    if describe:
        describe_faults(renderer)
    else:
        table = table and ".".join(parse_table_name(table))
        commands = [ArmFault(name, table, skip, delay, statement) for name in names]
        run_fault_commands(commands, folder, replica, renderer, clear=clear)
