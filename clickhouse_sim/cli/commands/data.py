"""The `sql` and `insert` commands."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

import click

from clickhouse_sim.cli.commands.completers import complete_table
from clickhouse_sim.cli.commands.options import (
    cluster_folder,
    file_argument,
    output_format,
    reading_options,
    replica_option,
)
from clickhouse_sim.terminal.standard_streams import standard_input

if TYPE_CHECKING:
    from clickhouse_sim.cli.output.render import Renderer
    from replica.api.commands import InsertOptions


class _SqlCommand(click.Command):
    def parse_args(self, context: click.Context, arguments: list[str]) -> list[str]:
        """Keep a script that begins with a comment from being read as an option."""
        spaced = [f" {each}" if each.startswith("--") and "\n" in each else each for each in arguments]
        return super().parse_args(context, spaced)


@click.command(cls=_SqlCommand)
@click.argument("text", required=False)
@click.option("-f", "--file", type=click.File("rb"), help="Read the statements from a file; - is stdin.")
@replica_option(
    "Replica to run on. Default: all running replicas for CREATE, DROP and setting changes; one of each shard for "
    "ALTER, OPTIMIZE and TRUNCATE of a replicated table; otherwise the first."
)
@cluster_folder
@output_format
def sql(text: str | None, file: BinaryIO | None, replica: str | None, folder: Path, renderer: Renderer) -> None:
    """Run SQL statements.

    \b
    chsim sql "SELECT toYYYYMM(time_hour), count() FROM flights GROUP BY 1"
    chsim sql -f schema.sql
    echo "SELECT 1" | chsim sql --format csv

    Separate statements with semicolons. If TEXT is omitted or is -, they are read from standard input; on a
    terminal, that opens an interactive shell.
    """
    from replica.sql_engine.engine import ENGINE

    if text is not None and file is not None:
        raise click.UsageError("Give the statements as TEXT or with --file, not both.")
    ENGINE.start()  # it loads while the modules below are imported
    if text in (None, "-") and file is None and standard_input().isatty() and sys.stdout.isatty():
        from clickhouse_sim.cli.actions.shell import run_shell

        run_shell(folder, replica, renderer)
        return
    from clickhouse_sim.cli.actions.sql import run_sql

    if text is None or text == "-":
        text = _read_statements(file or standard_input())
    run_sql(text, folder, replica, renderer)


def _read_statements(source: BinaryIO) -> str:
    from clickhouse_sim.formats.sql_text import read_sql

    if source.isatty():
        raise click.UsageError('No statement given. Example: chsim sql "SELECT 1"')
    try:
        return read_sql(source)
    except UnicodeDecodeError as problem:
        raise click.UsageError(f"The statements are not UTF-8: {problem}") from None


@click.command()
@click.argument("table", shell_complete=complete_table)
@file_argument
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
    input_format: str | None,
    replica: str | None,
    block_rows: int | None,
    token: str,
    settings: tuple[str, ...],
    null_texts: tuple[str, ...],
    no_header: bool,
    folder: Path,
    renderer: Renderer,
) -> None:
    """Insert a file or standard input, block by block.

    \b
    chsim insert flights flights.csv --null NA --block-rows 2000
    xzcat events.jsonl.xz | chsim insert events - --input-format jsonl

    FILE ends in .csv, .tsv, .json, .jsonl, .ndjson, .parquet, .arrow, .arrows or .feather, optionally followed by
    .gz, .zst or .lz4, or is - for standard input.

    The same rows and --block-rows produce the same blocks, so a second run is deduplicated. Values are read as in
    ClickHouse, but those out of range are refused. Missing columns and empty CSV fields get their defaults. Unknown
    columns are skipped with a warning.
    """
    from clickhouse_sim.cli.actions.insert import FileInsert, run_insert

    if str(file) == "-" and input_format is None:
        raise click.UsageError("Reading from stdin requires --input-format csv, tsv, parquet, jsonl or arrow.")
    options = _insert_options(token, settings, folder)
    request = FileInsert(table, file, input_format, block_rows, options, header=not no_header, null_texts=null_texts)
    run_insert(request, folder, replica, renderer)


def _insert_options(token: str, settings: tuple[str, ...], folder: Path) -> InsertOptions:
    """Raises UsageError, UnknownSetting and BadArguments."""
    from clickhouse_sim.cli.actions.servers import adopt_configuration
    from clickhouse_sim.cluster.folder import ClusterFolder
    from clickhouse_sim.sql.context import cli_profile
    from clickhouse_sim.sql.insert import options_in
    from clickhouse_sim.sql.query_settings import checked_settings, insert_options
    from clickhouse_sim.sql.session import ContextChange, Session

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
    options = insert_options(named)
    profile = cli_profile(adopt_configuration(ClusterFolder(folder)))
    if not (profile.of_user.settings or profile.of_user.has_constraints):
        return options  # without starting the SQL engine
    return options_in(ContextChange(settings=checked_settings(named)).applied_to(Session(profile).context))
