"""The `why`, `check`, `rehearse`, `ui` and `snapshot` commands."""

from __future__ import annotations

from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING

import click

from clickhouse_sim.cli.commands.options import FiniteRange, output_format, replica_option, table_argument
from clickhouse_sim.cli.commands.source_options import source_options
from clickhouse_sim.cli.output.output_formats import FORMATS, PROMETHEUS

if TYPE_CHECKING:
    from clickhouse_sim.cli.actions.origin import Origin
    from clickhouse_sim.cli.output.render import Renderer

_accept = click.option(
    "--accept",
    "accepted",
    multiple=True,
    metavar="TOKEN",
    envvar="CHSIM_ACCEPT",
    show_envvar=True,
    help="Accept the directories in detached/ for which a finding gives this token. Repeatable.",
)
_stuck_after = click.option(
    "--stuck-after",
    type=FiniteRange(min=0),
    default=300,
    show_default=True,
    metavar="SECONDS",
    help="Age at which an entry, lock or quorum is overdue. Merges and mutations get 12 times as long.",
)


@click.command()
@table_argument
@replica_option("Only this replica.")
@click.option("--entry", metavar="NAME", help="Only this entry, such as queue-12 or query-7.")
@click.option("--part", metavar="NAME", help="Only entries that make or need this part.")
@click.option("--mutation", metavar="ID", help="Only this mutation.")
@_stuck_after
@source_options
@output_format
def why(
    table: str | None,
    replica: str | None,
    entry: str | None,
    part: str | None,
    mutation: str | None,
    stuck_after: float,
    origin: Origin,
    renderer: Renderer,
) -> None:
    """Explain why queue entries and mutations are not finishing.

    \b
    chsim why flights --replica r2
    chsim why --zookeeper zk1:2181 --clickhouse http://ch2:8123

    TABLE is the name of a table or Replicated database, or a znode path. Follows each wait to its root, groups
    entries by cause, and prints a remedy without running it.
    """
    from clickhouse_sim.cli.actions.diagnose import question_of, show_why

    show_why(table, question_of(replica, entry, part, mutation), stuck_after, origin, renderer)


def _seconds(context: click.Context, parameter: click.Parameter, text: str | None) -> float | None:
    from clickhouse_sim.verify.options.errors import BadValue
    from clickhouse_sim.verify.options.values import seconds_of

    try:
        return None if text is None else seconds_of(text)
    except BadValue as error:
        raise click.BadParameter(str(error)) from None


class _Check(click.Command):
    """With --format prometheus, every failure prints metrics too, even one of parsing the options."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not (f"--format={PROMETHEUS}" in args or ("--format", PROMETHEUS) in pairwise(args)):
            return super().parse_args(ctx, args)
        from clickhouse_sim.cli.output.metrics import Metrics

        with Metrics().printed_on_failure():
            return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> object:
        if ctx.params["output"] != PROMETHEUS:
            return super().invoke(ctx)
        from clickhouse_sim.cli.output.metrics import Metrics

        with ctx.ensure_object(Metrics).printed_on_failure():
            return super().invoke(ctx)


@click.command(cls=_Check)
@table_argument
@click.option(
    "--retry-within",
    metavar="DURATION",
    callback=_seconds,
    help="Report a deduplication window of TABLE that covers less than this, such as 90s, 5m or 1h30m.",
)
@_stuck_after
@_accept
@source_options
@click.option(
    "--format",
    "output",
    type=click.Choice([*FORMATS, PROMETHEUS]),
    help="Output format; csv-safe is for spreadsheets, and prometheus for node_exporter's textfile collector. "
    "Default: pretty on a terminal, jsonl in a pipe.",
)
def check(
    table: str | None,
    retry_within: float | None,
    stuck_after: float,
    accepted: tuple[str, ...],
    origin: Origin,
    output: str | None,
) -> None:
    """Check the health of replicated tables.

    \b
    chsim check
    chsim check flights --retry-within 10m
    chsim check /clickhouse/tables --zookeeper zk1:2181 --format jsonl

    TABLE is the name of a table or Replicated database, or a znode path. Exits with 0 if healthy, 1 if something is
    wrong, and 3 if nothing is known to be wrong but something could not be checked. For a named table, it also
    shows for how long a retried insert is still deduplicated.
    """
    from clickhouse_sim.cli.actions.diagnose import export_check, run_check
    from clickhouse_sim.cli.output.render import Renderer

    if retry_within and not table:
        raise click.UsageError("--retry-within needs a TABLE, because it reads every deduplication id.")
    if output == PROMETHEUS:
        code = export_check(table, stuck_after, origin, click.get_current_context().obj, accepted, retry_within)
    else:
        code = run_check(table, stuck_after, origin, Renderer.chosen(output), accepted, retry_within)
    raise click.exceptions.Exit(code)


@click.command()
@table_argument
@click.option("--sql", metavar="STATEMENTS", help="Statements to try. Default: the remedy that `chsim why` proposes.")
@replica_option("Run the statements on this replica. Default: the first active one that is stuck.")
@click.option("--start", multiple=True, metavar="NAME", help="First start this inactive replica. Repeatable.")
@click.option(
    "--confirm",
    multiple=True,
    metavar="KIND[:REPLICA]",
    help="Take an unknown fact as settled, after running the query that the report gives for it. Repeatable.",
)
@click.option("--details", is_flag=True, help="Print the whole report even if the steps are safe.")
@click.option("--seeds", type=click.IntRange(1, 1000), default=3, show_default=True, help="Number of seeds.")
@click.option(
    "--html",
    type=click.Path(dir_okay=False, writable=True, path_type=Path),
    help="Also write the timeline of the worst run.",
)
@_stuck_after
@source_options
@click.option(
    "--format",
    "output",
    type=click.Choice(["pretty", "json"]),
    default="pretty",
    show_default=True,
    help="Format of stdout.",
)
def rehearse(
    table: str | None,
    sql: str | None,
    replica: str | None,
    start: tuple[str, ...],
    seeds: int,
    html: Path | None,
    stuck_after: float,
    origin: Origin,
    output: str,
    confirm: tuple[str, ...] = (),
    details: bool = False,
) -> None:
    """Try a remedy in the simulator before running it on the cluster.

    \b
    chsim rehearse flights
    chsim rehearse --snapshot incident.jsonl.gz --sql "SYSTEM DROP REPLICA 'r1'"

    Loads the table into the simulator with placeholder parts, runs it without and with the intervention, and reports
    which block ranges are lost or duplicated. The cluster is only read. Exits with 0 if the table is cured with
    nothing lost or duplicated, 1 if not, and 3 if there is no verdict or the cure depends on an unknown fact.

    TABLE can also be a Replicated database, which is loaded with its log and table definitions.
    """
    from clickhouse_sim.cli.actions.rehearse import Request, run_rehearsal

    request = Request(table, sql, replica, start, seeds, stuck_after, confirm, details)
    raise click.exceptions.Exit(run_rehearsal(request, origin, html, as_json=output == "json"))


@click.command()
@table_argument
@click.option(
    "-o",
    "--output",
    required=True,
    type=click.Path(dir_okay=False, writable=True, allow_dash=True, path_type=Path),
    help="File to write; compressed if it ends in .gz.",
)
@source_options
def snapshot(table: str | None, output: Path, origin: Origin) -> None:
    """Save the znodes of replicated tables to a file.

    \b
    chsim snapshot --zookeeper zk1:2181 -o incident.jsonl.gz
    chsim why --snapshot incident.jsonl.gz

    The file has table definitions, host names, mutation commands and exceptions, but no table data.
    """
    from clickhouse_sim.cli.actions.diagnose import write_snapshot

    write_snapshot(table, output, origin)


@click.command()
@table_argument
@click.option("--port", type=click.IntRange(0, 65535), default=0, help="Port on 127.0.0.1. Default: a free one.")
@click.option(
    "--refresh",
    type=FiniteRange(0.1, 3600),
    metavar="SECONDS",
    help="Time between reads. Default: 1, or 10 for a real cluster. Slow reads are repeated less often.",
)
@_stuck_after
@_accept
@source_options
def ui(
    table: str | None, port: int, refresh: float | None, stuck_after: float, accepted: tuple[str, ...], origin: Origin
) -> None:
    """Show causes, queues, parts and znodes in a browser.

    \b
    chsim ui
    chsim ui --snapshot incident.jsonl.gz

    Prints the URL of a read-only page and serves it until Ctrl-C.
    """
    from clickhouse_sim.cli.actions.ui import serve_page

    serve_page(table, port, refresh, stuck_after, origin, accepted)
