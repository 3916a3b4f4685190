"""`scripts/differential`: run generated or written scripts on ClickHouse 26.11 and on the model."""

import re
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from benchmarks.processes import NotMeasured
from tests.conformance.clickhouse_26.generator import generated
from tests.conformance.clickhouse_26.script import Script
from tests.conformance.clickhouse_26.shrinking import shrunk
from tests.conformance.clickhouse_26.systems import difference_between, started

_SCRIPTS_PER_START = 100  # ClickHouse's memory and the coordinator's journal grow with each script


@click.command()
@click.argument("files", nargs=-1, type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option("--first", type=click.IntRange(0), default=0, show_default=True, help="The first seed.")
@click.option("--seeds", type=click.IntRange(1), default=20, show_default=True, help="The number of seeds.")
@click.option("--jobs", type=click.IntRange(1), default=3, show_default=True, help="Scripts that run at a time.")
@click.option(
    "--shrink/--no-shrink", default=True, show_default=True, help="Shorten a generated script that differs."
)
@click.option("--verbose", is_flag=True, help="Print each of ClickHouse's answers.")
def main(files, first, seeds, jobs, shrink, verbose):
    """Compare the model with ClickHouse 26.11 on the scripts in FILES, or else on generated ones.

    ClickHouse's errors in FILES are printed, even if the model has the same. The exit code is 1 if a script differs.
    """
    if files:
        scripts = [(str(path), _read(path)) for path in files]
    else:
        scripts = [(f"seed {seed}", generated(seed)) for seed in range(first, first + seeds)]
    differing, size = 0, 1 if files else _SCRIPTS_PER_START  # a file may leave databases of its own
    try:
        for start in range(0, len(scripts), size):
            batch = scripts[start : start + size]
            differing += _compare(batch, jobs, shrink=shrink and not files, verbose=verbose, shows_errors=bool(files))
    except NotMeasured as problem:
        raise click.ClickException(str(problem)) from None
    click.echo(f"{len(scripts) - differing} of {len(scripts)} scripts agree")
    sys.exit(bool(differing))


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
