"""Renders a recording as a self-contained HTML page. `story.js` draws the timeline."""

from __future__ import annotations

import html
import json
import re
from importlib.resources import files

from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.model.names import display
from clickhouse_sim.simulation.reports.story.lanes import lanes_of
from clickhouse_sim.simulation.reports.story.steps import CLIENTS, fault_label, steps_of
from clickhouse_sim.simulation.reports.story.subjects import Subjects
from clickhouse_sim.timeline.sequence import sequence_html, sequence_style


def story_page(
    title: str,
    ending: str,
    failure: str,
    replay: str,
    recording: Recording,
    success: str = "No invariant was violated.",
) -> str:
    """Return the page. `success` is shown if there is no `failure`, and `replay` is a command."""
    data = {
        "end": recording.now(),
        "lanes": lanes_of(recording),
        "times": [round(event.seconds, 6) for event in recording.events],
        "faults": [
            {"step": index, "label": label, "who": event.who}
            for index, event in enumerate(recording.events)
            if (label := fault_label(event))
        ],
        "subjects": [subject._asdict() for subject in Subjects(recording).all(failure)],
    }
    values = {
        "title": html.escape(title),
        "ending": html.escape(display(ending)),
        "class": "broken" if failure else "held",
        "failure": html.escape(failure or success),
        "replay": html.escape(replay),
        "steps": sequence_html(list(steps_of(recording)), CLIENTS),
        "style": _text("story.css") + sequence_style(),
        "script": _text("story.js"),
        "data": json.dumps(data, separators=(",", ":")).replace("<", "\\u003c"),
    }
    return re.sub(r"\{\{(\w+)}}", lambda found: values[found[1]], _text("story.html"))


def _text(name: str) -> str:
    return files(__package__).joinpath(name).read_text("utf-8")
