"""`scripts/differential`: run generated or written scripts on ClickHouse 26.11 and on the model."""

import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from benchmarks.processes import NotMeasured
from tests.conformance.clickhouse_26.generator import generated
from tests.conformance.clickhouse_26.script import Script
from tests.conformance.clickhouse_26.shrinking import shrunk
from tests.conformance.clickhouse_26.systems import started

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

    The exit code is 1 if a script differs.
    """
    if files:
        scripts = [(str(path), Script.parse(path.read_text())) for path in files]
    else:
        scripts = [(f"seed {seed}", generated(seed)) for seed in range(first, first + seeds)]
    differing = 0
    try:
        for start in range(0, len(scripts), _SCRIPTS_PER_START):
            batch = scripts[start : start + _SCRIPTS_PER_START]
            differing += _compare(batch, jobs, shrink and not files, verbose)
    except NotMeasured as problem:
        raise click.ClickException(str(problem)) from None
    click.echo(f"{len(scripts) - differing} of {len(scripts)} scripts agree")
    sys.exit(bool(differing))


def _compare(scripts, jobs, shrink, verbose):
    """Print each difference, and return their number."""

    def differs(name, script):
        if verbose:
            for seen in systems.observe(script)[0]:
                click.echo("\n".join(filter(None, [f"> {seen.subject}", seen.value.rstrip(), seen.message.rstrip()])))
        difference = systems.first_difference(script)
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
