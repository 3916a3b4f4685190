"""The `verify`, `verify-clean` and `merge-reports` commands."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, TypeVar

import click
from click.core import ParameterSource

from clickhouse_sim.cli.commands.options import (
    FiniteRange,
    GroupedCommand,
    clickhouse_version,
    configured_names,
    deployment,
    parsed_as,
)
from clickhouse_sim.verify.options import MODEL_ONLY, PARAMETERS, REPORT_PARAMETERS, Options
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.options.keywords import check_program, check_topology
from clickhouse_sim.verify.options.values import Choice, Group, Location, Parameter, Range

_Command = TypeVar("_Command", bound=Callable[..., Any])

_DEFAULTS = Options(())
_INPUT_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
_TOML_FILE = "verify.toml"
# These two are `--help`, which must fit a terminal of 80 columns and 24 lines.
_SUMMARY = """\
Check whether a program loses or duplicates rows. It runs many times, with faults, against a throwaway cluster that
it finds in CLICKHOUSE_URL.

\b
chsim verify --schema schema.sql -- python loader.py

The program can reach only that cluster and the services that --source names, such as its broker, database or API.
They get faults too, and must be test instances.

Exit codes: 0 passed, 1 wrong rows, 2 usage error, 3 not fully checked."""
_FIRST_OPTIONS = {
    "--schema FILE": "SQL that creates the tables before each run.",
    "--migration PATH": "Verify a folder or file of migrations instead.",
    "--restart": "State that a scheduler restarts a failed program.",
    "--until-idle SECONDS": "Stop a daemon that has written nothing for so long.",
    "--setup COMMAND": "Shell command that refills the source for each run.",
    "--source HOST:PORT": "Let the program use this service, and fault it.",
    "--fail-fast": "Stop at the first wrong rows.",
    "--budget DURATION": "Stop after this time, such as 90s or 5m.",
    "--verbose": "Print the coverage, notes and assumptions in full.",
    "--help-all": "Show all options and environment variables.",
}


def _option_groups() -> dict[str, str]:
    """Return the flags under each heading of `--help-all`."""
    flags: dict[str, list[str]] = {group: [] for group in Group}
    for name, parameter in PARAMETERS.items():
        if name != "command":
            flags[parameter.group].append(parameter.flag)
    flags[Group.REPORTS].append("--config")
    return {heading: " ".join(each) for heading, each in flags.items()}


def _options(parameters: Mapping[str, Parameter]) -> Callable[[_Command], _Command]:
    """Return a decorator that adds these options, apart from those whose help is shared with other commands."""

    def add(command: _Command) -> _Command:
        for name, parameter in reversed(list(parameters.items())):
            if parameter.help:
                command = _option(name, parameter)(command)
        return command

    return add


def _option(name: str, parameter: Parameter) -> Callable[[_Command], _Command]:
    settings: dict[str, Any] = {}
    if parameter.kind is bool:
        settings["is_flag"] = True
    if name == "output":
        settings["default"] = "pretty"
    elif hasattr(_DEFAULTS, name) and not parameter.repeatable:
        settings["default"] = getattr(_DEFAULTS, name)
    return click.option(
        f"{parameter.flag}/{parameter.off_flag}" if parameter.off_flag else parameter.flag,
        name,
        type=_click_type(parameter),
        multiple=parameter.repeatable,
        callback=parsed_as(name),
        metavar=parameter.metavar,
        show_default=parameter.show_default,
        help=parameter.help,
        **settings,
    )


def _click_type(parameter: Parameter) -> Any:
    """Return the type that reads a word of the command line, and gives the help and the completion its limits."""
    match parameter.limit:
        case Range(int(low), int() | None as high) if parameter.kind is int:
            return click.IntRange(low, high)
        case Range() as bounds:
            return FiniteRange(bounds.low, bounds.high)
        case Choice(names):
            return click.Choice(names)
        case Location(file_okay, dir_okay, writable):
            return click.Path(not writable, file_okay, dir_okay, writable, path_type=Path)
    return parameter.kind if parameter.kind in (bool, int) else str


def _load_config(context: click.Context, option: click.Parameter, value: Any) -> Any:
    """Runs for --config and --no-config in either order, before the other options. The second call reads the file."""
    from clickhouse_sim.cli.commands.verify_config import check_owner, read_config
    from clickhouse_sim.formats.project_file import find_config
    from clickhouse_sim.terminal.escaping import printable

    given = {**context.params, option.name: value}
    if context.resilient_parsing or not {"config", "no_config"} <= given.keys():
        return value
    path = next((each for each in reversed(given["config"]) if not _is_for_clickhouse(each)), None)
    if path is None and not given["no_config"] and (path := find_config()) is not None:
        check_owner(path)
    if path is not None:
        context.default_map, context.meta[_TOML_FILE] = read_config(path), path
        click.echo(printable(f"Using options from {path}"), err=True)
    return value


def _is_for_clickhouse(path: Path) -> bool:
    return path.is_dir() or path.suffix.lower() in (".xml", ".yaml", ".yml")


def options_of(context: click.Context) -> Options:
    """Return the options of a parsed `verify` command. Raises UsageError."""
    from clickhouse_sim.formats.project_file import find_config

    values = {name: value for name, value in context.params.items() if name not in REPORT_PARAMETERS}
    sources = {name: context.get_parameter_source(name) for name in values}
    if files := tuple(filter(_is_for_clickhouse, values.pop("config"))):
        if sources["clickhouse_config"] is ParameterSource.COMMANDLINE:  # the files replace a stored value
            files += tuple(values["clickhouse_config"])
        values["clickhouse_config"] = files
        sources["clickhouse_config"] = ParameterSource.COMMANDLINE
    _keep_one_topology(values, sources)
    if (config := context.meta.get(_TOML_FILE)) is not None:
        if values["no_config"]:
            raise click.UsageError("Give only one of --config and --no-config.")
        stored = {name for name in values if sources[name] is ParameterSource.DEFAULT_MAP}
        _apply_stored(values, stored, config.parent)
        if values["against"] and "against" not in stored:
            # `shards` stays, because a verdict for one shard must not stand in for several.
            kept = {"shards"}
            if values.get("replicas") == len(values["against"]) == 1:
                kept.add("replicas")
            for name in stored.intersection(MODEL_ONLY) - kept:
                values.pop(name, None)
    values["no_config"] = find_config() is not None
    try:
        check_program(values)
    except BadOptions as problem:
        raise click.UsageError(str(problem)) from None
    return Options(**values)


def _keep_one_topology(values: dict[str, Any], sources: dict[str, ParameterSource | None]) -> None:
    """A configuration on the command line replaces stored numbers, and the other way round. Raises UsageError."""
    numbers = {sources[name] for name in ("shards", "replicas")} - {ParameterSource.DEFAULT}
    if not (numbers and values["clickhouse_config"]):
        return
    try:
        check_topology({name: values[name] for name in values if sources[name] is sources["clickhouse_config"]})
    except BadOptions as problem:
        raise click.UsageError(str(problem)) from None
    for name in ["clickhouse_config"] if ParameterSource.COMMANDLINE in numbers else ["shards", "replicas"]:
        del values[name]


def _apply_stored(values: dict[str, Any], stored: set[str], folder: Path) -> None:
    """Run stored commands in the file's folder, and drop a stored choice of runs that the command line replaces."""
    for name, other, empty in (("command", "migration", ()), ("migration", "command", None)):
        if name in stored and other not in stored and values[other]:
            values[name] = empty
    if values["command"] and "command" not in stored:  # it replaces the stored folder that these describe
        for name in stored.intersection(("since", "latest", "runner")):
            values[name] = getattr(_DEFAULTS, name)
    for name, other in (("since", "latest"), ("latest", "since")):
        if name in stored and other not in stored and values[other]:
            values[name] = getattr(_DEFAULTS, name)
    if "command" in stored and folder != Path() and values["workdir"] is None:
        values["workdir"] = folder
    for name in stored.intersection(("setup", "teardown", "more_input", "driver", "second_copy")):
        if values[name] and "workdir" not in stored and (values["workdir"] or Path()) != folder:
            values[name] = f"cd {shlex.quote(str(folder.absolute()))} || exit; {values[name]}"
    plan = {"faults", "positions", "statements", "explore"}
    for given, replaced in (({"schedule"}, plan), (plan, {"schedule"})):
        if any(values[name] for name in given - stored):
            for name in replaced & stored:
                del values[name]
            return


@click.command(
    cls=GroupedCommand,
    summary=_SUMMARY,
    first_options=_FIRST_OPTIONS,
    groups=_option_groups(),
    context_settings={"allow_interspersed_args": False},
)
@click.argument("command", nargs=-1, metavar="-- COMMAND...")
@_options(PARAMETERS)
@clickhouse_version("current, and 24.8 too where the program relies on what has changed")
@deployment(_DEFAULTS.deployment)
@configured_names
@click.option(
    "--no-config", is_flag=True, is_eager=True, callback=_load_config, help="Do not read options from a file."
)
@click.option(
    "--config",
    multiple=True,
    type=click.Path(exists=True, path_type=Path),
    is_eager=True,
    callback=_load_config,
    help="TOML file with options. Default: the nearest chsim.toml or pyproject.toml. "
    "An XML or YAML file or a folder is taken as --clickhouse-config.",
)
@click.pass_context
def verify(
    context: click.Context, /, verbose: bool, output: str, junit: Path | None, html: Path | None, **_: Any
) -> None:
    """Check whether a program loses or duplicates rows.

    \b
    chsim verify --schema schema.sql -- python loader.py
    chsim verify --migration db/migrations --since origin/main
    chsim verify --key events=id --faults lost-request,lost-response -- node loader.mjs
    chsim verify --schema schema.sql --until-idle 2 -- ./consumer
    chsim verify --against http://localhost:8123 --schema schema.sql -- python loader.py

    The program runs many times, each time against an empty throwaway cluster: twice without faults, then until
    each fault has hit each insert and statement. It finds the cluster in CLICKHOUSE_URL, or in CLICKHOUSE_HOST and
    CLICKHOUSE_PORT (HTTP) or CLICKHOUSE_NATIVE_PORT. CLICKHOUSE_URLS lists the replicas, and CHSIM_STATE_DIR is an
    empty folder for its checkpoints. CHSIM_RUN_ID is a name for each run's own topic, group or schema.

    The program can reach only that cluster and the services that --source names, such as its broker, database or
    API. They get faults too, and must be test instances. Any other connection is refused, with exit code 2.
    After each run, verify restores the files that it has changed.

    Options and the command can be stored under [verify] in chsim.toml, or under [tool.chsim.verify] in
    pyproject.toml. The command line wins.

    Exit codes: 0 all cells are right or accepted, 1 rows were lost, duplicated or wrong, 2 usage error, 3 a gap:
    something could not be checked, or the program gave up, 130 interrupted.
    """
    from replica.definition.sql_engine.engine import ENGINE

    ENGINE.start()  # it loads while the modules below are imported
    from clickhouse_sim.cli.actions.verify import run_verify

    status = run_verify(options_of(context), junit, html, as_json=output == "json", verbose=verbose)
    raise click.exceptions.Exit(status)


@click.command("verify-clean")
@click.option(
    "--against", multiple=True, required=True, metavar="URL", help="A server of that verification. Repeatable."
)
@click.option("--database", default="", metavar="NAME", help="The --database of that verification.")
def verify_clean(against: tuple[str, ...], database: str) -> None:
    """Remove what a killed verify --against has left.

    \b
    chsim verify-clean --against http://localhost:8123

    It drops only what that verification recorded as its own, and prints each statement. It refuses if the
    verification is still running on this machine.
    """
    from clickhouse_sim.cli.actions.verify import run_clean

    run_clean(against, database)


@click.command("merge-reports")
@click.argument("files", nargs=-1, required=True, type=_INPUT_FILE, metavar="FILE...")
@_options(REPORT_PARAMETERS)
def merge_reports(files: tuple[Path, ...], verbose: bool, output: str, junit: Path | None, html: Path | None) -> None:
    """Join the reports of verify --split into one verdict.

    \b
    chsim verify --split 1/2 --format json -- python loader.py > part1.json
    chsim verify --split 2/2 --format json -- python loader.py > part2.json
    chsim merge-reports part1.json part2.json

    The exit codes are those of verify. A missing part, or one with other options, is a usage error.
    """
    from clickhouse_sim.cli.actions.verify import run_merge

    raise click.exceptions.Exit(run_merge(files, junit, html, as_json=output == "json", verbose=verbose))
