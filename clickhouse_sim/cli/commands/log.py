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
    """Show the shared log, and how far each replica has executed it.

    \b
    chsim log flights --watch

    On each replica, an entry is not copied, queued, running or done. Only running local replicas and --clickhouse
    servers report what is running.
    """
    from clickhouse_sim.cli.actions.log import log_listing
    from clickhouse_sim.cli.output.watch import show

    show(lambda: log_listing(table, origin, is_watched=watch is not None), renderer, watch)
