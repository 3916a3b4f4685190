"""Declare each option of `chsim verify` once: its default, its values, its help and its place in a repeat command.

The command line, the TOML file and `testing.verify` all read `PARAMETERS`. So does `--help`, which is why this
package imports heavy modules only on use.
"""

# ruff: noqa: RUF009 (`_option` returns a field)

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any, TypeVar

from clickhouse_sim.access.redaction import redacted, redacted_command
from clickhouse_sim.verify.options import values
from clickhouse_sim.verify.options.script import Runner, Script
from clickhouse_sim.verify.options.values import (
    INPUT_FILE,
    OUTPUT_FILE,
    SECONDS,
    Choice,
    Duration,
    Group,
    Location,
    Parameter,
    Range,
)

_Value = TypeVar("_Value")

_HANG_SHARE = 0.6  # of an outage


def without_password(url: str) -> str:
    """Return the URL of a server in a form that works with CLICKHOUSE_PASSWORD."""
    address, _, query = url.strip().partition("?")
    kept = "&".join(pair for pair in query.split("&") if pair.startswith(("user=", "native_port=")))
    return re.sub(r"(://[^:]*):.*@", r"\1@", address) + (f"?{kept}" if kept else "")


def _option(default: _Value, flag: str, group: Group, **settings: Any) -> _Value:
    """Return the field of an option. The other arguments are those of `Parameter`."""
    parameter = Parameter(flag, group, **settings)
    return field(default_factory=lambda: default, repr=not parameter.is_secret, metadata={"parameter": parameter})


@dataclass(frozen=True, slots=True)
class Options:
    """The options of `chsim verify`, in the order of `--help-all`. Durations are in seconds.

    With `migration`, `command` is empty until the verification sets its own. An option without `help` is shared with
    `chsim up`, and `cli/commands/options.py` has its text.
    """

    command: tuple[str, ...]

    schema: Path | None = _option(
        None,
        "--schema",
        Group.COMMON,
        limit=INPUT_FILE,
        help="SQL to run before each run. Omit it if the program creates its tables.",
    )
    keys: Mapping[str, tuple[str, ...]] = _option(
        {},
        "--key",
        Group.COMMON,
        convert=values.key_columns,
        repeatable=True,
        is_mapping=True,
        metavar="TABLE=COLUMN,...",
        help="Compare only these columns of a table. Repeatable.",
    )
    # None restarts the program, although the user has not said that anything does.
    restart: bool | None = _option(
        None,
        "--restart",
        Group.COMMON,
        kind=bool,
        help="State that a scheduler runs the program again after an error or a kill, or that nothing does.",
        off_flag="--no-restart",
    )
    fail_fast: bool = _option(
        False,
        "--fail-fast",
        Group.COMMON,
        kind=bool,
        selects_runs=True,
        help="Stop at the first wrong rows, or at a gap that a migration has without faults.",
    )
    budget: float | None = _option(
        None,
        "--budget",
        Group.COMMON,
        kind=Duration,
        selects_runs=True,
        metavar="DURATION",
        help="Stop after this time, such as 90s or 5m; what has not run is a gap. Default: 5m if rows are wrong, "
        "and otherwise no limit.",
    )

    setup: str = _option(
        "",
        "--setup",
        Group.PROGRAM,
        is_free_text=True,
        metavar="COMMAND",
        help="Shell command that refills the source before each run.",
    )
    workdir: Path | None = _option(
        None,
        "--workdir",
        Group.PROGRAM,
        limit=Location(file_okay=False),
        help="Folder in which the program and the other commands run.",
    )
    timeout: float = _option(
        120.0,
        "--timeout",
        Group.PROGRAM,
        kind=float,
        limit=SECONDS,
        show_default=True,
        help="Seconds allowed for each run of the program.",
    )
    until_idle: float | None = _option(
        None,
        "--until-idle",
        Group.PROGRAM,
        kind=float,
        limit=SECONDS,
        metavar="SECONDS",
        help="Stop a daemon with SIGTERM once it has written nothing for this long.",
    )
    until: str = _option(
        "",
        "--until",
        Group.PROGRAM,
        is_free_text=True,
        metavar="SQL",
        help="Stop a daemon with SIGTERM once this query is true.",
    )
    linger: float = _option(
        0.0,
        "--linger",
        Group.PROGRAM,
        kind=float,
        limit=Range(0, 86_400),
        metavar="SECONDS",
        help="Stop a daemon this much later, so that faults also hit its polls, rescans and heartbeats.",
    )
    jobs: int | None = _option(
        None,
        "--jobs",
        Group.PROGRAM,
        kind=int,
        limit=Range(1, 32),
        selects_runs=True,
        is_model_only=True,
        help="Run up to this many copies of the program at once, each on its own cluster. Default: as many as fit "
        "the machine if they share nothing, and otherwise 1.",
    )
    cold: bool = _option(
        False,
        "--cold",
        Group.PROGRAM,
        kind=bool,
        help="Do not fork a Python program from an interpreter that has its libraries loaded.",
    )
    unwatched: bool = _option(
        False,
        "--unwatched",
        Group.PROGRAM,
        kind=bool,
        help="Run the program where verify cannot watch it. This protects nothing: the program can reach any "
        "server, no file is restored, and no source gets faults.",
    )

    sources: tuple[str, ...] = _option(
        (),
        "--source",
        Group.SOURCE,
        convert=values.source_names,
        repeatable=True,
        metavar="HOST:PORT[=HOW]",
        help="Let the program use this service, and fault it. It also takes HOST:*, a socket's path, a URL or a "
        "'$VARIABLE'. =off allows it without faults, =refuse lets the program run without it, and =tcp states "
        "that it is not HTTP. A file or folder with =off is not restored. Repeatable.",
    )
    isolated: bool = _option(
        False,
        "--isolated",
        Group.SOURCE,
        kind=bool,
        help="State that runs share nothing, as when CHSIM_RUN_ID names their sources, so that they can run at once.",
    )
    teardown: str = _option(
        "",
        "--teardown",
        Group.SOURCE,
        is_free_text=True,
        metavar="COMMAND",
        help="Shell command that removes a run's source after it.",
    )
    more_input: str = _option(
        "",
        "--more-input",
        Group.SOURCE,
        is_free_text=True,
        metavar="COMMAND",
        help="Shell command that adds a second part of the input: while the program is down after a fault, or else "
        "when it has finished the first.",
    )
    driver: str = _option(
        "",
        "--driver",
        Group.SOURCE,
        is_free_text=True,
        metavar="COMMAND",
        help="Shell command that sends requests to the program, at CHSIM_PORT. It survives the program's kills.",
    )
    redelivery: float | None = _option(
        None,
        "--redelivery",
        Group.SOURCE,
        kind=Duration,
        metavar="DURATION",
        help="Wait this long for the source's lease, such as 90s, and start the program again before a loss counts.",
    )

    migration: Path | None = _option(
        None,
        "--migration",
        Group.OTHER_CLIENTS,
        limit=Location(),
        metavar="PATH",
        help="Verify the newest file in this folder of migrations, or this one file of SQL, in place of a program.",
    )
    since: str = _option(
        "",
        "--since",
        Group.OTHER_CLIENTS,
        metavar="REV",
        help="Verify the files that the folder has gained since its merge base with this git revision.",
    )
    latest: int | None = _option(
        None,
        "--latest",
        Group.OTHER_CLIENTS,
        kind=int,
        limit=Range(1),
        metavar="N",
        help="Verify the last N files of the folder. Default: 1.",
    )
    variables: Mapping[str, str] = _option(
        {},
        "--var",
        Group.OTHER_CLIENTS,
        convert=values.variable_values,
        repeatable=True,
        is_mapping=True,
        is_free_text=True,
        metavar="NAME=VALUE",
        help="Replace ${NAME} and {{NAME}} in the migrations and in --schema with this text. Repeatable.",
    )
    runner: str | None = _option(
        None,
        "--runner",
        Group.OTHER_CLIENTS,
        limit=Choice(tuple(map(str, Runner))),
        metavar="NAME",
        help=f"The tool whose recovery after an error is tried: {', '.join(Runner)}. Default: what the files show.",
    )
    # None leaves the choice to verify, and `--live none` is empty.
    live: Mapping[str, Path | None] | None = _option(
        None,
        "--live",
        Group.OTHER_CLIENTS,
        convert=values.live_tables,
        repeatable=True,
        is_mapping=True,
        metavar="TABLE[=FILE]",
        help="Let another client insert into this table meanwhile: the rows of the file, or rows like the table's. "
        "none states that no other client writes. Default: the tables that the program copies and replaces, "
        "or whose views it changes. Repeatable.",
    )
    second_copy: str = _option(
        "",
        "--second-copy",
        Group.OTHER_CLIENTS,
        is_free_text=True,
        metavar="COMMAND",
        help="Also run this shell command while the program stands still after each statement. For a second copy "
        "of the same command, use --faults second-copy.",
    )

    tables: tuple[str, ...] = _option(
        (),
        "--tables",
        Group.RESULT,
        convert=values.table_names,
        repeatable=True,
        metavar="TABLE,...",
        help="Compare only these tables. Repeatable.",
    )
    expect: Mapping[str, Path] = _option(
        {},
        "--expect",
        Group.RESULT,
        convert=values.expected_files,
        repeatable=True,
        is_mapping=True,
        metavar="TABLE=FILE",
        help="The table must end with exactly the rows of this file. Repeatable.",
    )
    assertions: tuple[str, ...] = _option(
        (),
        "--assert",
        Group.RESULT,
        repeatable=True,
        is_free_text=True,
        metavar="SQL",
        help="A query that must be true after each run. Repeatable.",
    )
    accept: tuple[str, ...] = _option(
        (),
        "--accept",
        Group.RESULT,
        convert=values.gap_names,
        repeatable=True,
        metavar="GAP,...",
        help="Pass although the cells with this gap were not shown to be right. Repeatable.",
    )

    deployment: str = _option(
        "default", "--deployment", Group.CLUSTER, convert=values.deployment_name, is_model_only=True
    )
    # None is the current release, and a pass must then also hold for the earlier ones.
    clickhouse_version: str | None = _option(
        None, "--clickhouse-version", Group.CLUSTER, convert=values.release_name, is_model_only=True
    )
    # None is three, or one for a migration that shows no others.
    replicas: int | None = _option(
        None,
        "--replicas",
        Group.CLUSTER,
        kind=int,
        limit=Range(1, 32),
        is_model_only=True,
        help="Replicas in each shard. Default: 3, or 1 for migrations without ON CLUSTER or a Replicated engine. "
        "With one --against, 1 states that production has no other.",
    )
    # None is one shard, although the user has not said so.
    shards: int | None = _option(
        None,
        "--shards",
        Group.CLUSTER,
        kind=int,
        limit=Range(1, 32),
        is_model_only=True,
        help="Number of shards. Default: 1.",
    )
    routing: str = _option(
        "failover",
        "--routing",
        Group.CLUSTER,
        limit=Choice(("sticky", "failover", "failover-in-shard", "round-robin")),
        show_default=True,
        help="When the load balancer changes replicas: never, after an error (to any shard or its own), or each "
        "time.",
    )
    clickhouse_config: tuple[Path, ...] = _option(
        (),
        "--clickhouse-config",
        Group.CLUSTER,
        limit=Location(),
        repeatable=True,
        is_model_only=True,
        help="ClickHouse XML or YAML file, or a folder of them, with the shards, macros, settings and profiles. "
        "Repeatable.",
    )
    clusters: tuple[str, ...] = _option(
        (), "--cluster", Group.CLUSTER, convert=values.cluster_names, repeatable=True, is_model_only=True
    )
    macros: Mapping[str, str] = _option(
        {},
        "--macro",
        Group.CLUSTER,
        convert=values.macro_values,
        repeatable=True,
        is_mapping=True,
        is_model_only=True,
    )
    port: int = _option(
        0,
        "--port",
        Group.CLUSTER,
        kind=int,
        limit=Range(0, 65535),
        help="Port of CLICKHOUSE_URL. Default: a free one.",
    )
    native_port: int = _option(
        0,
        "--native-port",
        Group.CLUSTER,
        kind=int,
        limit=Range(0, 65535),
        help="Value of CLICKHOUSE_NATIVE_PORT. Default: a free port.",
    )

    against: tuple[str, ...] = _option(
        (),
        "--against",
        Group.SERVER,
        repeatable=True,
        is_secret=True,
        metavar="URL",
        help="Use the real ClickHouse with this HTTP address instead of the model. Repeat it for each replica.",
    )
    database: str = _option(
        "",
        "--database",
        Group.SERVER,
        metavar="NAME",
        help="With --against, allow a server that has tables: create this database, and keep the program within it. "
        "With --migration, the database that your runner selects.",
    )

    exhaustive: bool = _option(
        False,
        "--exhaustive",
        Group.FAULTS,
        kind=bool,
        selects_runs=True,
        help="Run every cell, also those of errors to which the program has reacted alike. This takes much longer.",
    )
    faults: tuple[str, ...] = _option(
        (),
        "--faults",
        Group.FAULTS,
        convert=values.fault_names,
        repeatable=True,
        selects_runs=True,
        metavar="NAME,...",
        help="Faults to run in place of the default ones; see chsim fault --list.",
    )
    positions: tuple[int, ...] = _option(
        (),
        "--position",
        Group.FAULTS,
        kind=int,
        limit=Range(1),
        repeatable=True,
        selects_runs=True,
        help="Inject only at the insert with this number. Repeatable.",
    )
    statements: tuple[int, ...] = _option(
        (),
        "--statement",
        Group.FAULTS,
        kind=int,
        limit=Range(1),
        repeatable=True,
        selects_runs=True,
        help="Inject only at the statement with this number. Repeatable.",
    )
    schedule: str = _option(
        "",
        "--schedule",
        Group.FAULTS,
        selects_runs=True,
        metavar="FAULT@PLACE,...",
        help="Run only this combination of faults, such as lost-response@insert:2,outage@statement:5,lag.",
    )
    explore: int = _option(
        0,
        "--explore",
        Group.FAULTS,
        kind=int,
        limit=Range(0),
        selects_runs=True,
        metavar="N",
        help="Also run N random schedules with several faults each.",
    )
    max_positions: int | None = _option(
        None,
        "--max-positions",
        Group.FAULTS,
        kind=int,
        limit=Range(1),
        selects_runs=True,
        help="Test only a sample of this many inserts, and as many other statements, for each fault. Default: all.",
    )
    seed: int = _option(
        0,
        "--seed",
        Group.FAULTS,
        kind=int,
        selects_runs=True,
        show_default=True,
        help="Seed of that sample and of --explore.",
    )
    # A part, from 1, and the number of parts.
    split: tuple[int, int] | None = _option(
        None,
        "--split",
        Group.FAULTS,
        convert=values.part_of_split,
        selects_runs=True,
        metavar="I/N",
        help="Run only part I of N of the faults. chsim merge-reports joins the JSON reports of all parts.",
    )
    delay: float = _option(
        5.0,
        "--delay",
        Group.FAULTS,
        kind=float,
        limit=Range(0, 3000),
        show_default=True,
        help="Seconds that a slow response or request waits.",
    )
    outage_attempts: int = _option(
        10,
        "--outage-attempts",
        Group.FAULTS,
        kind=int,
        limit=Range(1),
        show_default=True,
        help="An outage ends after this many failed statements.",
    )
    outage_seconds: float = _option(
        10.0,
        "--outage-seconds",
        Group.FAULTS,
        kind=float,
        limit=SECONDS,
        show_default=True,
        help="An outage ends after this many seconds at the latest.",
    )

    no_config: bool = False  # a configuration file exists, and the repeat command must not apply it
    script: Script | None = field(default=None, repr=False)  # the statements of `migration`, once they are read

    @property
    def shown_command(self) -> str:
        return shlex.join(["--migration", str(self.migration)]) if self.migration else redacted_command(self.command)

    @property
    def schema_name(self) -> str:
        """Where the schema of the runs comes from, for an error."""
        if self.migration and (self.migration.is_dir() or not self.schema):
            return f"the definitions before the new files of {self.migration}"
        return str(self.schema)

    @property
    def is_restarted(self) -> bool:
        """True if the user has stated that a program that fails or dies is started again."""
        return bool(self.migration) if self.restart is None else self.restart

    @property
    def is_daemon(self) -> bool:
        return self.until_idle is not None or bool(self.until or self.driver)

    @property
    def hang_seconds(self) -> float:
        """How long an insert hangs before a kill. By default, a timer of five seconds fires meanwhile."""
        return _HANG_SHARE * self.outage_seconds

    @property
    def runs_every_cell(self) -> bool:
        """A fault or place that the user names always runs."""
        return bool(self.exhaustive or self.faults or self.positions or self.statements or self.schedule)

    @property
    def runs_only_runner(self) -> bool:
        """True if no command of the user's runs. The runner of `--migration` needs no watch, and shares nothing."""
        commands = (self.setup, self.teardown, self.more_input, self.driver, self.second_copy)
        return bool(self.migration) and not (any(commands) or self.sources or self.port or self.native_port)

    @property
    def has_small_plan(self) -> bool:
        """True if one fault stands for all with its effect, because the runner is verify's own."""
        return bool(self.migration) and not self.runs_every_cell

    def on_servers(self, urls: tuple[str, ...]) -> Options:
        """Return these options with `--against`, and without those that describe the model.

        One shard, one job, and one replica beside one URL are true of the servers too, and stay.
        """
        defaults = Options((), shards=1 if self.shards == 1 else None, jobs=1 if self.jobs == 1 else None)
        if self.replicas == len(urls) == 1:
            defaults = replace(defaults, replicas=1)
        return replace(self, against=urls, **{name: getattr(defaults, name) for name in MODEL_ONLY})

    def repeat_command(self, fault: str, position: int, statement: int = 0, schedule: str = "") -> str:
        """Return the command line for one run, without credentials."""
        words = self._common_words()
        if schedule:
            words += ["--schedule", schedule]
        else:
            if fault:
                words += ["--faults", fault]
            if position:
                words += ["--position", str(position)]
            elif statement:
                words += ["--statement", str(statement)]
        return shlex.join(words) if self.migration else f"{shlex.join(words)} -- {self.shown_command}"

    def _common_words(self) -> list[str]:
        """Return the command with the options that differ from their defaults, except those that select runs."""
        words, defaults = ["chsim", "verify"], Options(())
        for url in self.against:
            words += ["--against", without_password(url)]
        for name, parameter in _FIELDS.items():
            value = getattr(self, name)
            if not (parameter.selects_runs or parameter.is_secret) and value != getattr(defaults, name):
                words += _words(parameter, value)
        if self.jobs == 1:  # the user has ruled out concurrent runs
            words += ["--jobs", "1"]
        if self.no_config:
            words.append("--no-config")
        return words


def _words(parameter: Parameter, value: Any) -> list[str]:
    """Return the words of a command line that give an option this value."""
    if isinstance(value, bool):
        return [parameter.flag if value else parameter.off_flag]
    if parameter.is_mapping:
        # Only --live has an empty mapping that is not its default.
        texts = [_entry(name, each) for name, each in value.items()] or ["none"]
    else:
        texts = list(map(str, value)) if parameter.repeatable else [str(value)]
    if parameter.is_free_text:
        texts = list(map(redacted, texts))
    return [word for text in texts for word in (parameter.flag, text)]


def _entry(name: str, value: object) -> str:
    """Return `NAME=VALUE` for the columns of a key, a file or a macro. A live table may have no file."""
    if value is None:
        return name
    return f"{name}={','.join(value) if isinstance(value, tuple) else value}"


_FIELDS: dict[str, Parameter] = {each.name: each.metadata["parameter"] for each in fields(Options) if each.metadata}
MODEL_ONLY = tuple(name for name, parameter in _FIELDS.items() if parameter.is_model_only)
# These choose the reports, also in `chsim merge-reports`, and are not fields of `Options`.
REPORT_PARAMETERS = {
    "verbose": Parameter(
        "--verbose", Group.REPORTS, kind=bool, help="Print the coverage, notes and assumptions in full."
    ),
    "output": Parameter(
        "--format", Group.REPORTS, limit=Choice(("pretty", "json")), show_default=True, help="Format of stdout."
    ),
    "junit": Parameter("--junit", Group.REPORTS, limit=OUTPUT_FILE, help="Also write a JUnit XML report."),
    "html": Parameter("--html", Group.REPORTS, limit=OUTPUT_FILE, help="Also write an HTML report."),
}
PARAMETERS = {"command": Parameter("command", Group.PROGRAM, repeatable=True), **_FIELDS, **REPORT_PARAMETERS}
