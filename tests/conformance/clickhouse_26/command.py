"""`scripts/differential`: run scripts, or statements under faults, on ClickHouse 26.11 and on the model."""

import re
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory

import click
from click.core import ParameterSource

from benchmarks.processes import NotMeasured
from tests.conformance.clickhouse_26.faults import command as faults
from tests.conformance.clickhouse_26.faults.clusters import SIDES
from tests.conformance.clickhouse_26.faults.defects import DEFECTS
from tests.conformance.clickhouse_26.generator import generated
from tests.conformance.clickhouse_26.script import Script
from tests.conformance.clickhouse_26.shrinking import shrunk
from tests.conformance.clickhouse_26.systems import difference_between, started

_SCRIPTS_PER_START = 100  # ClickHouse's memory and the coordinator's journal grow with each script


def _pattern(_context, _parameter, value):
    try:
        re.compile(value or "")
    except re.error as problem:
        raise click.BadParameter(f"not a regular expression: {problem}") from None
    return value


def _part(_context, _parameter, value):
    found = re.fullmatch(r"(\d+)/(\d+)", value)
    if not found or not 1 <= int(found[1]) <= int(found[2]):
        raise click.BadParameter("expected a part such as 2/5")
    return int(found[1]), int(found[2])


@click.command()
@click.argument("files", nargs=-1, type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option("--first", type=click.IntRange(0), default=0, show_default=True, help="The first seed.")
@click.option("--seeds", type=click.IntRange(1), default=20, show_default=True, help="The number of seeds.")
@click.option(
    "--jobs", type=click.IntRange(1), default=3, show_default=True, help="Scripts or cells that run at a time."
)
@click.option(
    "--shrink/--no-shrink", default=True, show_default=True, help="Shorten a generated script that differs."
)
@click.option("--verbose", is_flag=True, help="Print each of ClickHouse's answers.")
@click.option(
    "--faults",
    "pattern",
    metavar="[PATTERN]",
    is_flag=False,
    flag_value="",
    callback=_pattern,
    help="Instead of scripts, run the cells OPERATION/POINT/FAULT/RETRY that match a regular expression, or all.",
)
@click.option("--sample", type=click.IntRange(1), help="With --faults: so many random cells, or cases of a search.")
@click.option("--seed", type=click.IntRange(0), default=0, help="With --faults: the seed of the sample.")
@click.option("--part", metavar="I/N", default="1/1", callback=_part, help="With --faults: every N-th cell from I.")
@click.option("--side", "sides", type=click.Choice(SIDES), multiple=True, help="With --faults: only this system.")
@click.option("--later", is_flag=True, help="With --faults: read unresolved tables again after 330 s.")
@click.option("--record", is_flag=True, help="With --faults: add ClickHouse's outcomes to the recording.")
@click.option(
    "--search",
    metavar="SECONDS",
    type=click.IntRange(1),
    help="With --faults: instead of cells, look for defects with two faults in a row, from --seed on.",
)
@click.option("--defect", type=click.Choice(list(DEFECTS)), help="With --faults: reproduce a defect of ClickHouse.")
def main(files, first, seeds, jobs, shrink, verbose, pattern, **fault_options):
    """Compare the model with ClickHouse 26.11 on the scripts in FILES, on generated ones, or under faults.

    ClickHouse's errors in FILES are printed, even if the model has the same. Under faults, each system is compared
    with a recording of ClickHouse. The exit code is 1 if a script or a cell differs.
    """
    if pattern is None:
        _refuse(fault_options, "needs --faults")
    else:
        _refuse(["files", "first", "seeds", "shrink", "verbose"], "does not go with --faults")
    try:
        if pattern is None:
            differing = _run_scripts(files, first, seeds, jobs, shrink, verbose)
        else:
            differing = _run_faults(pattern, jobs, **fault_options)
    except NotMeasured as problem:
        raise click.ClickException(str(problem)) from None
    sys.exit(bool(differing))


def _refuse(names, reason):
    context = click.get_current_context()
    for parameter in context.command.params:
        if parameter.name in names and context.get_parameter_source(parameter.name) is ParameterSource.COMMANDLINE:
            raise click.UsageError(f"{parameter.get_error_hint(context)} {reason}.")


def _run_faults(pattern, jobs, sides, search, defect, **options):
    if defect:
        _refuse(["search", *options], "does not go with --defect")
        for side in sides or SIDES[:1]:
            faults.reproduce(defect, side)
        return 0
    if search:
        _refuse(["part", "later", "record"], "does not go with --search")
        seed, sample = options["seed"], options["sample"]
        return sum(faults.search(side, pattern, seed, sample, search, jobs) for side in sides or SIDES[:1])
    return _run_cells(pattern, jobs, sides, **options)


def _run_cells(pattern, jobs, sides, sample, seed, part, later, record):
    if record and "model" in sides:
        raise click.UsageError("--record records ClickHouse, not the model.")
    recording = faults.read_recording()
    if record:
        recording = faults.with_new_operations(recording)
    cells = faults.selected(recording.cells(), pattern, sample, seed, part)
    if not cells:
        raise click.UsageError(f"No cell matches {pattern}. A cell has a name such as insert/commit/drop-reply/same.")
    if record:
        faults.record(recording, cells, jobs=jobs, looks_later=later)
        return 0
    return faults.compare(recording, sides or SIDES, cells, jobs=jobs, looks_later=later)


def _run_scripts(files, first, seeds, jobs, shrink, verbose):
    if files:
        scripts = [(str(path), _read(path)) for path in files]
    else:
        scripts = [(f"seed {seed}", generated(seed)) for seed in range(first, first + seeds)]
    differing, size = 0, 1 if files else _SCRIPTS_PER_START  # a file may leave databases of its own
    for start in range(0, len(scripts), size):
        batch = scripts[start : start + size]
        differing += _compare(batch, jobs, shrink=shrink and not files, verbose=verbose, shows_errors=bool(files))
    click.echo(f"{len(scripts) - differing} of {len(scripts)} scripts agree")
    return differing


def _read(path):
    try:
        script = Script.parse(path.read_text("utf-8-sig"))
    except (OSError, UnicodeDecodeError) as problem:
        raise click.UsageError(f"Cannot read {path} as UTF-8 text: {problem}") from None
    if any(re.search(r"\bON\s+CLUSTER\b", statement.sql, re.IGNORECASE) for statement in script.statements):
        raise click.UsageError(f"{path} has ON CLUSTER, which the reference lacks. Write `-- all` before it instead.")
    return script


def _compare(scripts, jobs, *, shrink, verbose, shows_errors):
    """Print each difference, and return their number."""

    def differs(name, script):
        real, model = systems.observe(script)
        for seen in real:
            if verbose or (shows_errors and seen.message):  # an error on both systems is no difference
                click.echo("\n".join(filter(None, [f"> {seen.subject}", seen.value.rstrip(), seen.message.rstrip()])))
        difference = difference_between(real, model)
        if difference is None:
            return False
        shown = ""
        if shrink:
            shown, difference = shrunk(script, difference, systems.first_difference)
        click.echo(f"{name} differs at {difference}\n{shown}")
        return True

    with TemporaryDirectory() as folder, started(Path(folder)) as systems, ThreadPoolExecutor(jobs) as threads:
        return sum(threads.map(differs, *zip(*scripts, strict=True)))


if __name__ == "__main__":
    main(prog_name="scripts/differential")
