"""The `parts` command."""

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

if TYPE_CHECKING:
    from clickhouse_sim.cli.output.render import Renderer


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
    from clickhouse_sim.cli.actions.parts import parts_listing
    from clickhouse_sim.cli.output.watch import show

    show(lambda: parts_listing(table, replica, folder), renderer, watch)
