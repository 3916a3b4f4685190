"""The `insert` command."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from clickhouse_sim.cli.commands.completers import complete_table
from clickhouse_sim.cli.commands.options import (
    cluster_folder,
    file_argument,
    output_format,
    reading_from,
    reading_options,
    replica_option,
    trace_option,
)

if TYPE_CHECKING:
    from clickhouse_sim.cli.output.render import Renderer


@click.command()
@click.argument("table", shell_complete=complete_table)
@file_argument
@click.option("--create", is_flag=True, help="Create TABLE if it is missing, with columns inferred from the file.")
@click.option("--order-by", metavar="EXPR", help="Sorting key for --create. Default: tuple(), which does not sort.")
@click.option("--partition-by", metavar="EXPR", help="Partition key for --create. Default: one partition.")
@trace_option
@replica_option("Replica to insert through. Default: the first running one.")
@reading_options
@click.option(
    "--setting",
    "settings",
    multiple=True,
    metavar="NAME=VALUE",
    help="An INSERT setting, such as deduplicate_insert=disable. Repeatable.",
)
@cluster_folder
@output_format
def insert(
    table: str,
    file: Path,
    replica: str | None,
    token: str,
    settings: tuple[str, ...],
    folder: Path,
    renderer: Renderer,
    create: bool = False,
    order_by: str | None = None,
    partition_by: str | None = None,
    trace: bool = False,
    **reading: Any,
) -> None:
    """Insert a file or standard input, block by block.

    \b
    chsim insert --create events events.csv --order-by id --trace
    chsim insert flights flights.csv --null NA --block-rows 2000
    xzcat events.jsonl.xz | chsim insert events - --input-format jsonl

    FILE ends in .csv, .tsv, .json, .jsonl, .ndjson, .parquet, .arrow, .arrows or .feather, optionally followed by
    .gz, .zst or .lz4, or is - for standard input.

    The same rows and --block-rows produce the same blocks, so a second run is deduplicated. Values are read as in
    ClickHouse, but those out of range are refused. Missing columns and empty CSV fields get their defaults. A file
    that can be read in two ways is refused, with the option for each.

    --create checks the whole file, creates a ReplicatedMergeTree table on all replicas, and prints the statement.
    """
    from clickhouse_sim.cli.actions.sql import start_engine_of

    start_engine_of(folder, replica)  # while the readers of files are imported
    from clickhouse_sim.cli.actions.insert import FileInsert, run_insert

    if not create and (order_by is not None or partition_by is not None):
        raise click.UsageError("--order-by and --partition-by describe a new table: add --create.")
    request = FileInsert(table, file, reading_from(**reading), _insert_settings(token, settings))
    if create:
        from clickhouse_sim.cli.actions.create_from_file import ensure_table

        creation = ensure_table(request, folder, replica, order_by=order_by, partition_by=partition_by)
        request = click.get_current_context().with_resource(creation)
    run_insert(request, folder, replica, renderer, trace=trace)


def _insert_settings(token: str, settings: tuple[str, ...]) -> dict[str, str]:
    """Raises UsageError, UnknownSetting and BadArguments."""
    from clickhouse_sim.sql.session.query_settings import insert_options

    named = {"insert_deduplication_token": token} if token else {}
    for setting in settings:
        name, equals, value = setting.partition("=")
        if not equals:
            raise click.UsageError(f"--setting takes NAME=VALUE, not {setting!r}.")
        if name in named:
            raise click.UsageError(f"The setting {name} is given twice.")
        named[name] = value
    if named.get("insert_deduplication_token") and "insert_distributed_sync" not in named:
        # In the background, a Distributed table gives all blocks one id, and keeps only the first.
        named.setdefault("distributed_foreground_insert", "1")
    insert_options(named)  # the replica would also accept those of formats, although it does not parse the file
    return named
