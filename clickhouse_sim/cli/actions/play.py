"""Implements `chsim play`."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path

import click

from clickhouse_sim.cli.output.messages import narrate
from clickhouse_sim.cli.output.screen import write
from clickhouse_sim.play.runs import limit_sql_time, run_scenario
from clickhouse_sim.play.server import PlayServer
from clickhouse_sim.simulation.reports.batch import silence
from clickhouse_sim.simulation.reports.story.page import document_page
from clickhouse_sim.simulation.scenarios.lessons import lessons, scenario_text


def serve(source: Path | None, port: int, *, open_browser: bool) -> None:
    """Run the scenario once, so that its mistakes end the command, and serve until interrupted."""
    silence()
    limit_sql_time()
    scenario = None if source is None else scenario_text(source)
    if scenario is not None:
        run_scenario(scenario)
    with PlayServer(scenario, port) as server:
        if scenario is None:
            for lesson in lessons():
                narrate(f"{lesson.number}  {lesson.name:<13} {lesson.title}")
        write(f"{server.url}\n")
        narrate("Open this URL in a browser. Press Ctrl-C to stop.")
        if open_browser and _has_desktop():
            with suppress(OSError, RuntimeError):  # without a writable home folder, the printed URL remains
                server.open_browser()
        server.serve_forever()


def record(source: Path, file: Path) -> int:
    """Write the recording of a scenario. Return the exit code of its verdict."""
    if file.exists() and source.exists() and file.samefile(source):
        raise click.UsageError("--record would overwrite the scenario. Name another file, such as recording.html.")
    silence()
    run = run_scenario(scenario_text(source))
    file.write_text(document_page(run.document), "utf-8")
    for finding in run.row_findings:
        narrate(finding)
    if failure := run.verdict.failure_text():
        narrate(f"{run.scenario.title}: {run.document['ending']}\n  {failure}")
    narrate(f"Wrote {file}")
    return run.verdict.ending.exit_code


def _has_desktop() -> bool:
    """Without one, `webbrowser` would start a text browser in this terminal."""
    return sys.platform == "darwin" or bool(os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY"))
