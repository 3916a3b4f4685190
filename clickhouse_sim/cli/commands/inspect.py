"""The `queue`, `log` and `parts` commands."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from clickhouse_sim.cli.commands.options import (
    cluster_folder,
    output_format,
    replica_option,
    table_argument,
    watch_option,
)
from clickhouse_sim.cli.commands.source_options import clickhouse_option, source_options

if TYPE_CHECKING:
    from clickhouse_sim.cli.actions.origin import Origin
    from clickhouse_sim.cli.output.render import Renderer


@click.command()
@table_argument
@replica_option("Only this replica's queue.")
@watch_option
@source_options
@clickhouse_option
@output_format
def queue(table: str | None, replica: str | None, watch: float | None, origin: Origin, renderer: Renderer) -> None:
    """Show replication queues and why entries are waiting.

    \b
    chsim queue flights --replica r2

    Running local replicas and --clickhouse servers are queried directly. Other queues come from znodes, which have
    no attempt counts or postpone reasons. Pending quorum inserts are reported on stderr, with the replicas that
    have or lack the part.
    """
    from clickhouse_sim.cli.actions.inspect_cluster import queue_listing
    from clickhouse_sim.cli.output.watch import show

    show(lambda: queue_listing(table, replica, origin), renderer, watch)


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


@click.command()
@table_argument
@replica_option("Only this replica's parts.")
@watch_option
@cluster_folder
@output_format
def parts(table: str | None, replica: str | None, watch: float | None, folder: Path, renderer: Renderer) -> None:
    """List the parts on each running replica (system.parts).

    \b
    chsim parts flights --format tsv
    """
    from clickhouse_sim.cli.actions.inspect_cluster import parts_listing
    from clickhouse_sim.cli.output.watch import show

    show(lambda: parts_listing(table, replica, folder), renderer, watch)
