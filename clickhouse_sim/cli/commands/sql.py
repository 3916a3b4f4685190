"""The `sql` command."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

import click

from clickhouse_sim.cli.commands.options import (
    cluster_folder,
    output_format,
    replica_option,
    trace_option,
)
from clickhouse_sim.terminal.standard_streams import standard_input

if TYPE_CHECKING:
    from clickhouse_sim.cli.output.render import Renderer


class _SqlCommand(click.Command):
    def parse_args(self, context: click.Context, arguments: list[str]) -> list[str]:
        """Keep a script that begins with a comment from being read as an option."""
        spaced = [f" {each}" if each.startswith("--") and "\n" in each else each for each in arguments]
        return super().parse_args(context, spaced)


@click.command(cls=_SqlCommand)
@click.argument("text", required=False)
@click.option("-f", "--file", type=click.File("rb"), help="Read the statements from a file; - is stdin.")
@trace_option
@replica_option(
    "Replica to run on. Default: all running replicas for CREATE, DROP and setting changes; one of each shard for "
    "ALTER, OPTIMIZE and TRUNCATE of a replicated table; otherwise the first."
)
@cluster_folder
@output_format
def sql(
    text: str | None,
    file: BinaryIO | None,
    replica: str | None,
    folder: Path,
    renderer: Renderer,
    trace: bool = False,
) -> None:
    """Run SQL statements.

    \b
    chsim sql "SELECT toYYYYMM(time_hour), count() FROM flights GROUP BY 1"
    chsim sql --trace "OPTIMIZE TABLE flights"
    chsim sql -f schema.sql
    echo "SELECT 1" | chsim sql --format csv

    Separate statements with semicolons. If TEXT is omitted or is -, they are read from standard input; on a
    terminal, that opens an interactive shell.
    """
    if text is not None and file is not None:
        raise click.UsageError("Give the statements as TEXT or with --file, not both.")
    if text in (None, "-") and file is None and standard_input().isatty() and sys.stdout.isatty():
        from clickhouse_sim.cli.actions.shell import run_shell

        run_shell(folder, replica, renderer, trace=trace)
        return
    if text is None or text == "-":
        text = _read_statements(file or standard_input())
    from clickhouse_sim.cli.actions.sql import run_sql

    run_sql(text, folder, replica, renderer, trace=trace)


def _read_statements(source: BinaryIO) -> str:
    from clickhouse_sim.formats.sql_text import read_sql
    from clickhouse_sim.formats.text import UndecodableText

    if source.isatty():
        raise click.UsageError('No statement given. Example: chsim sql "SELECT 1"')
    try:
        return read_sql(source)
    except UndecodableText as problem:
        raise click.UsageError(f"Cannot read the statements: {problem.message}.") from None
