"""The data of a recorded run, as the page reads it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from clickhouse_sim.simulation.frames.frame import Picture
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.reports.story.lanes import lanes_of
from clickhouse_sim.simulation.reports.story.subjects import Subjects
from clickhouse_sim.simulation.world.events import Kind
from clickhouse_sim.simulation.world.world import COORDINATOR

Document = dict[str, Any]

HELD = "No invariant was violated."

_ALARMS = {Kind.VIOLATION: "violation", Kind.LOSES_ROWS: "lost rows", Kind.DUPLICATES_ROWS: "duplicated rows"}


class Alarm(NamedTuple):
    label: str
    text: str


class Step(NamedTuple):
    """`who` made the first of the `sentences`. `answer` is the latest that a scenario's client has got."""

    seconds: float
    who: str
    sentences: tuple[str, ...]
    alarms: tuple[Alarm, ...]
    notes: tuple[str, ...]
    picture: Picture
    answer: str = ""


def story_document(
    title: str, ending: str, failure: str, replay: str, recording: Recording, success: str = HELD
) -> Document:
    """See `story_page`."""
    steps = list(_steps(recording)) or [Step(0, "", ("The run has recorded no step.",), (), (), Picture())]
    table = _ValueTable()
    return {
        "title": title,
        "ending": ending,
        "failure": failure,
        "success": success,
        "replay": replay,
        "end": recording.now(),
        "omitted": recording.recorder.steps - len(recording.recorder.frames),
        "lanes": lanes_of(recording),
        "faults": [
            {
                "seconds": round(event.seconds, 6),
                "step": event.step,
                "label": event.kind.label,
                "who": event.who,
                "text": event.text,
            }
            for event in recording.events
            if event.kind.label
        ],
        "subjects": [subject._asdict() for subject in Subjects(recording).all(failure, len(steps))],
        "steps": [table.add(step) for step in steps],
        "shapes": list(table.shapes),
        "values": table.values,
    }


def _steps(recording: Recording) -> Iterator[Step]:
    answer = ""
    for frame in recording.recorder.frames:
        first = frame.events[0]
        for event in frame.events:
            if event.kind is Kind.IS_ANSWERED and event.operation is None:
                answer = event.text
        yield Step(
            round(frame.seconds, 6),
            COORDINATOR if first.kind is Kind.LOSES_SESSION else first.who,
            tuple(event.text for event in frame.events if event.kind not in _ALARMS),
            tuple(Alarm(_ALARMS[event.kind], event.text) for event in frame.events if event.kind in _ALARMS),
            tuple(note.text for note in frame.notes),
            frame.picture,
            answer,
        )


class _ValueTable:
    """Stores each distinct value once, so that a step takes only the room of what it changes.

    A string, number, boolean or None is stored as it is. A tuple becomes the position of its field names in `shapes`,
    followed by the positions of its items. Shape 0, without names, is a list.
    """

    def __init__(self) -> None:
        self.values: list[object] = []
        self.shapes: dict[tuple[str, ...], int] = {(): 0}
        self._positions: dict[tuple[type, object], int] = {}

    def add(self, value: object) -> int:
        """Return the value's position."""
        key = type(value), value
        if (position := self._positions.get(key)) is None:
            stored = value
            if isinstance(value, tuple):
                shape = self.shapes.setdefault(getattr(value, "_fields", ()), len(self.shapes))
                stored = [shape, *map(self.add, value)]
            position = self._positions[key] = len(self.values)
            self.values.append(stored)
        return position
