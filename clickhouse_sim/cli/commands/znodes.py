"""The `znodes` commands."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from clickhouse_sim.cli.commands.options import output_format, watch_option
from clickhouse_sim.cli.commands.source_options import source_options

if TYPE_CHECKING:
    from clickhouse_sim.cli.actions.origin import Origin
    from clickhouse_sim.cli.output.render import Renderer


class _TreeByDefault(click.Group):
    """A group that means `ls` when no subcommand is named: `chsim znodes /path --depth 2`."""

    def parse_args(self, context: click.Context, args: list[str]) -> list[str]:
        named = args and (args[0] in self.commands or args[0] in context.help_option_names)
        if not named and not context.resilient_parsing:
            args = ["ls", *args]
        return super().parse_args(context, args)


@click.group(cls=_TreeByDefault)
def znodes() -> None:
    """Inspect the coordinator's znodes.

    \b
    chsim znodes /clickhouse/tables --depth 5
    chsim znodes get /clickhouse/tables/01/flights/metadata

    The default subcommand is `ls`.
    """


@znodes.command()
@click.argument("path", default="/")
@click.option(
    "--depth", type=click.IntRange(min=0), default=3, show_default=True, help="Number of levels to list below PATH."
)
@click.option("--stat", is_flag=True, help="Also show versions, times and the owner.")
@watch_option
@source_options
@output_format
def ls(path: str, depth: int, stat: bool, watch: float | None, origin: Origin, renderer: Renderer) -> None:
    """List the znodes below PATH.

    \b
    chsim znodes ls /clickhouse/tables --depth 5 --stat

    On a terminal, prints a tree with the first line of each value, and the number of children below --depth.
    """
    from clickhouse_sim.cli.actions.znodes import subtree_listing
    from clickhouse_sim.cli.output.watch import show

    show(lambda: subtree_listing(path, depth, stat, origin), renderer, watch)


@znodes.command()
@click.argument("path")
@source_options
@output_format
def get(path: str, origin: Origin, renderer: Renderer) -> None:
    """Print a znode's value.

    \b
    chsim znodes get /clickhouse/tables/01/flights/log/log-0000000000
    """
    from clickhouse_sim.cli.actions.znodes import show_value

    show_value(path, origin, renderer)


@znodes.command()
@click.argument("path")
@source_options
@output_format
def stat(path: str, origin: Origin, renderer: Renderer) -> None:
    """Print a znode's versions, times, zxids, owner and child count.

    \b
    chsim znodes stat /clickhouse/tables/01/flights/replicas/r1/is_active
    """
    from clickhouse_sim.cli.actions.znodes import show_stat

    show_stat(path, origin, renderer)


@znodes.command()
@click.argument("path")
@click.option("--count", type=click.IntRange(min=1), help="Exit after this many events.")
@source_options
@output_format
def watch(path: str, count: int | None, origin: Origin, renderer: Renderer) -> None:
    """Print changes to a znode and its children until Ctrl-C.

    \b
    chsim znodes watch /clickhouse/tables/01/flights/log --count 1

    PATH does not have to exist yet. A watch fires once and is then set again, so rapid changes may be reported as
    one.
    """
    from clickhouse_sim.cli.actions.znodes import watch_znode

    watch_znode(path, count, origin, renderer)
