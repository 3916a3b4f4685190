"""The `queue` command."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from clickhouse_sim.cli.commands.options import (
    output_format,
    replica_option,
    table_argument,
    watch_option,
)
from clickhouse_sim.cli.commands.source_options import source_options

if TYPE_CHECKING:
    from clickhouse_sim.cli.actions.origin import Origin
    from clickhouse_sim.cli.output.render import Renderer


@click.command()
@table_argument
@replica_option("Only this replica's queue.")
@watch_option
@source_options
@output_format
def queue(table: str | None, replica: str | None, watch: float | None, origin: Origin, renderer: Renderer) -> None:
    """Show each replica's queue and pools, and why entries wait.

    \b
    chsim queue flights --replica r2

    Running local replicas and --clickhouse servers are queried directly. Other queues come from znodes, which have
    no pools, attempt counts or postpone reasons. Pending quorum inserts are reported on stderr, with the replicas
    that have or lack the part.
    """
    from clickhouse_sim.cli.actions.queue import queue_listing, snapshot_listing
    from clickhouse_sim.cli.output.watch import show
    from clickhouse_sim.inspector.sources.source import OnlyServersRespond

    try:
        show(lambda: queue_listing(table, replica, origin), renderer, watch)
    except OnlyServersRespond as error:
        renderer.listing(snapshot_listing(error.snapshot, table, replica))
        raise
