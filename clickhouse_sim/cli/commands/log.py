"""The `log` command."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from clickhouse_sim.cli.commands.options import (
    output_format,
    table_argument,
    watch_option,
)
from clickhouse_sim.cli.commands.source_options import source_options

if TYPE_CHECKING:
    from clickhouse_sim.cli.actions.origin import Origin
    from clickhouse_sim.cli.output.render import Renderer


@click.command()
@table_argument
@watch_option
@source_options
@output_format
def log(table: str | None, watch: float | None, origin: Origin, renderer: Renderer) -> None:
    """Show the shared replication log.

    \b
    chsim log flights --watch
    """
    from clickhouse_sim.cli.actions.inspect_cluster import log_listing
    from clickhouse_sim.cli.output.watch import show

    show(lambda: log_listing(table, origin), renderer, watch)
