"""Options and arguments that several commands share."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from clickhouse_sim.cli.commands.completers import complete_replica, complete_table
from clickhouse_sim.cli.output.output_formats import FORMATS

if TYPE_CHECKING:
    from clickhouse_sim.cli.output.render import Renderer
    from clickhouse_sim.formats.reading import Reading

_Command = TypeVar("_Command", bound=Callable[..., Any])

WATCH_SECONDS = 1.0


def _renderer(context: click.Context, option: click.Parameter, value: str | None) -> Renderer:
    from clickhouse_sim.cli.output.render import Renderer

    return Renderer.chosen(value)


class FiniteRange(click.FloatRange):
    """A float range that also rejects `nan`, which passes every bounds check, and `inf`."""

    def convert(self, value: Any, param: click.Parameter | None, context: click.Context | None) -> float:
        number: float = super().convert(value, param, context)
        if not math.isfinite(number):
            self.fail(f"{value} is not a finite number.", param, context)
        return number


class GroupedCommand(click.Command):
    """A command with too many options for one screen.

    `--help` prints `summary` and `first_options`, which maps the usage of a few options to one line each.
    `--help-all` prints the docstring, and every option under the headings of `groups`, which have the flags in order.
    The last heading also gets the options that none names.
    """

    def __init__(
        self,
        *arguments: Any,
        summary: str,
        first_options: Mapping[str, str],
        groups: Mapping[str, str],
        **settings: Any,
    ) -> None:
        super().__init__(*arguments, **settings)
        self.summary, self.first_options, self.groups = summary, first_options, groups
        # An eager option runs before a missing argument is noticed, and is not a key of a configuration file.
        help_all = click.Option(
            ["--help-all"],
            is_flag=True,
            is_eager=True,
            expose_value=False,
            callback=self._show_full_help,
            help="Show all options and exit.",
        )
        self.params.append(help_all)

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self.format_usage(ctx, formatter)
        formatter.write_paragraph()
        with formatter.indentation():
            formatter.write_text(self.summary)
        with formatter.section("Options"):
            formatter.write_dl(list(self.first_options.items()))

    def full_help(self, context: click.Context) -> str:
        """Return what `--help-all` prints."""
        formatter = context.make_formatter()
        super().format_help(context, formatter)
        return formatter.getvalue().rstrip("\n")

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        options = {option.opts[0]: option for option in self.get_params(ctx) if isinstance(option, click.Option)}
        sections = [[options.pop(flag) for flag in flags.split()] for flags in self.groups.values()]
        sections[-1] += options.values()
        for heading, section in zip(self.groups, sections, strict=True):
            with formatter.section(heading):
                formatter.write_dl([record for option in section if (record := option.get_help_record(ctx))])

    def _show_full_help(self, context: click.Context, option: click.Parameter, is_given: bool) -> None:
        if is_given and not context.resilient_parsing:
            click.echo(self.full_help(context), color=context.color)
            context.exit()


class _Seconds(click.ParamType[float]):
    name = "seconds"

    def convert(self, value: Any, param: click.Parameter | None, context: click.Context | None) -> float:
        try:
            seconds = float(value)
        except ValueError:
            self.fail(f"{value!r} is not a number of seconds. Put the table or path before --watch.", param, context)
        if not 0.1 <= seconds <= 3600:
            self.fail("must be from 0.1 to 3600 seconds.", param, context)
        return seconds


cluster_folder = click.option(
    "--dir",
    "folder",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path(".chsim"),
    envvar="CHSIM_DIR",
    show_default=True,
    help="Cluster directory (or set CHSIM_DIR).",
)
output_format = click.option(
    "--format",
    "renderer",
    type=click.Choice(FORMATS),
    callback=_renderer,
    help="Output format; csv-safe is for spreadsheets. Default: pretty on a terminal, jsonl in a pipe.",
)
watch_option = click.option(
    "--watch",
    is_flag=False,
    flag_value=str(WATCH_SECONDS),
    type=_Seconds(),
    metavar="[SECONDS]",
    help="Refresh every SECONDS (default 1) until Ctrl-C. In a pipe, print only changes.",
)
trace_option = click.option(
    "--trace",
    is_flag=True,
    help="Show the requests that were sent to the coordinator, and how each replica executes the new log entries.",
)
table_argument = click.argument("table", required=False, shell_complete=complete_table)


def replica_option(meaning: str) -> Callable[[_Command], _Command]:
    """`--replica NAME`."""
    return click.option("--replica", metavar="NAME", help=meaning, shell_complete=complete_replica)


file_argument = click.argument("file", type=click.Path(exists=True, dir_okay=False, allow_dash=True, path_type=Path))

_READING_OPTIONS = (
    click.option(
        "--input-format",
        type=click.Choice(["csv", "tsv", "parquet", "jsonl", "arrow"]),
        help="Format of FILE. Default: from its extension. Required for stdin.",
    ),
    click.option(
        "--encoding",
        metavar="NAME",
        help="CSV, TSV, JSON: encoding of a FILE without a byte order mark, such as cp1252, or binary to keep its "
        "bytes. Default: utf-8.",
    ),
    click.option(
        "--block-rows", type=click.IntRange(min=1), help="Rows per block. Default: 1048449 (max_insert_block_size)."
    ),
    click.option(
        "--token",
        default="",
        metavar="TEXT",
        help="Deduplicate by this insert_deduplication_token instead of the data hash.",
    ),
    click.option(
        "--null",
        "null_texts",
        multiple=True,
        metavar="TEXT",
        help="CSV, TSV: read TEXT as NULL in Nullable columns. Repeatable.",
    ),
    click.option(
        "--no-header", is_flag=True, help="CSV, TSV: the file has no header and lists all columns in table order."
    ),
    click.option(
        "--header-line",
        type=click.IntRange(min=1),
        metavar="N",
        help="CSV, TSV: line N names the columns, and the lines above it are skipped.",
    ),
    click.option(
        "--delimiter", type=click.Choice([",", ";", "|", "tab"]), metavar="CHAR", help="CSV: one of , ; | and tab."
    ),
    click.option(
        "--decimal-mark",
        type=click.Choice(["point", "comma"]),
        help="CSV, TSV: with point, 1.200 is 1.2. With comma, it is 1200, and 1,5 is 1.5.",
    ),
    click.option(
        "--escapes/--no-escapes",
        default=None,
        help="TSV: whether a backslash begins an escape, as in ClickHouse. Either option keeps quotes.",
    ),
    click.option(
        "--skip-unknown", is_flag=True, help="Skip unknown columns even if the file lacks some of the table's."
    ),
)


def reading_options(command: _Command) -> _Command:
    """How FILE is read and cut into blocks, and the token that stands for its rows."""
    for option in reversed(_READING_OPTIONS):
        command = option(command)
    return command


def reading_from(input_format: str | None, block_rows: int | None, no_header: bool, **options: Any) -> Reading:
    """Combine the values of `reading_options`, apart from the token."""
    from clickhouse_sim.formats.blocks import MAX_INSERT_BLOCK_SIZE
    from clickhouse_sim.formats.reading import Reading

    return Reading(block_rows or MAX_INSERT_BLOCK_SIZE, input_format, header=not no_header, **options)


def parsed_as(name: str) -> Callable[[click.Context, click.Parameter, Any], Any]:
    """Return a callback that checks and converts a value as this option of `verify` does."""

    def parsed(context: click.Context, option: click.Parameter, value: Any) -> Any:
        from clickhouse_sim.verify.options import PARAMETERS
        from clickhouse_sim.verify.options.errors import BadOptions, BadValue

        try:
            return None if value is None else PARAMETERS[name].parsed(value)
        except BadValue as problem:
            raise click.BadParameter(str(problem)) from None
        except BadOptions as problem:
            raise click.UsageError(str(problem)) from None

    return parsed


def configured_names(command: _Command) -> _Command:
    """`--cluster NAME` and `--macro NAME=VALUE`."""
    clusters = click.option(
        "--cluster",
        "clusters",
        multiple=True,
        callback=parsed_as("clusters"),
        metavar="NAME",
        help="Another name of the cluster in system.clusters, besides default. Repeatable.",
    )
    macros = click.option(
        "--macro",
        "macros",
        multiple=True,
        callback=parsed_as("macros"),
        metavar="NAME=VALUE",
        help="Value of {NAME} in table paths and cluster names. Repeatable.",
    )
    return clusters(macros(command))


def clickhouse_version(without_it: str) -> Callable[[_Command], _Command]:
    """`without_it` describes the default."""
    return click.option(
        "--clickhouse-version",
        metavar="VERSION",
        callback=parsed_as("clickhouse_version"),
        help=(
            "Use the query, format and deduplication defaults of this release: 24.8 or later, or current. The SQL "
            f"dialect stays current. Default: {without_it}."
        ),
    )


def deployment(default: str | None) -> Callable[[_Command], _Command]:
    return click.option(
        "--deployment",
        type=click.Choice(["default", "cloud", "operator"]),
        default=default,
        help=(
            "cloud replicates all databases and MergeTree tables, as ClickHouse Cloud does. operator makes `default` "
            f"a Replicated database. Default: {'' if default else 'the saved value, or '}neither."
        ),
    )
