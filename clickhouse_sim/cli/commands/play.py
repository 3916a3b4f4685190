"""`play`: the simulator in a browser."""

from __future__ import annotations

from pathlib import Path

import click


@click.command()
@click.argument("source", metavar="[LESSON | FILE]", required=False, type=click.Path(path_type=Path))
@click.option("--port", type=click.IntRange(0, 65535), default=0, help="Port on 127.0.0.1. Default: a free one.")
@click.option("--no-browser", is_flag=True, help="Only print the URL.")
@click.option(
    "--record",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE.html",
    help="Write the run as one HTML file and exit, with the exit code of chsim simulate.",
)
def play(source: Path | None, port: int, no_browser: bool, record: Path | None) -> None:
    """Step through the protocol in a browser, rewind it and break it.

    \b
    chsim play
    chsim play lost-reply
    chsim play my-scenario.txt
    chsim play race --record race.html

    The page runs the replica code in the deterministic simulator, until Ctrl-C. Without an argument, it lists the
    lessons and offers a free cluster. Give a lesson by its name or number.
    """
    from clickhouse_sim.cli.actions import play as actions

    if record is None:
        actions.serve(source, port, open_browser=not no_browser)
    elif source is None:
        raise click.UsageError("--record needs a lesson or a scenario file.")
    else:
        click.get_current_context().exit(actions.record(source, record))
