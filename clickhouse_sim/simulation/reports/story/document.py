"""The data of a recorded run, as the page reads it."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from typing import Any, NamedTuple

from clickhouse_sim.simulation.frames.frame import Change, Kind, Picture
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.reports.story.lanes import lanes_of
from clickhouse_sim.simulation.reports.story.steps import REQUEST_MARKS, event_text, fault_label
from clickhouse_sim.simulation.reports.story.subjects import Subject, Subjects, parts_in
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
    table, ends = _ValueTable(), [frame.events.stop for frame in recording.recorder.frames]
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
                "step": min(bisect_right(ends, position), len(steps) - 1),
                "label": label,
                "who": event.who,
                "text": event_text(event, recording),
            }
            for position, event in enumerate(recording.events)
            if (label := fault_label(event))
        ],
        "subjects": [subject._asdict() for subject in _subjects(recording, failure, steps)],
        "steps": [table.add(step) for step in steps],
        "shapes": list(table.shapes),
        "values": table.values,
    }


def _steps(recording: Recording) -> Iterator[Step]:
    def text(change: Change) -> str:
        return change.text if change.event is None else event_text(recording.events[change.event], recording)

    answer = ""
    for frame in recording.recorder.frames:
        first = frame.changes[0]
        answer = next((change.text for change in frame.changes if change.kind is Kind.IS_ANSWERED), answer)
        yield Step(
            round(frame.seconds, 6),
            COORDINATOR if first.kind is Kind.LOSES_SESSION else first.who,
            tuple(text(change) for change in frame.changes if change.kind not in _ALARMS),
            tuple(Alarm(_ALARMS[change.kind], text(change)) for change in frame.changes if change.kind in _ALARMS),
            tuple(note.text for note in frame.notes),
            frame.picture,
            answer,
        )


def _subjects(recording: Recording, failure: str, steps: list[Step]) -> list[Subject]:
    """Turn each subject's events into the steps that have them. The first subject is shown initially."""
    numbers = {event: number for number, frame in enumerate(recording.recorder.frames) for event in frame.events}
    latest = None
    for position, event in enumerate(recording.events):
        latest = numbers.get(position, latest)
        if event.mark in REQUEST_MARKS and latest is not None:  # a scenario announces a request before sending it
            numbers[position] = latest
    mentions: dict[str, set[int]] = defaultdict(set)
    for number, step in enumerate(steps):
        for part in parts_in(" ".join(step.sentences)):
            mentions[part].add(number)
    subjects = []
    for subject in Subjects(recording).all(failure):
        shown = {numbers[event] for event in subject.steps if event in numbers} | mentions[subject.key]
        if shown or subject.repeats:
            subjects.append(subject._replace(steps=sorted(shown)))
    position = 1 if subjects and subjects[0].key == "violation" else 0
    subjects.insert(position, Subject("Run", "all", "All steps", list(range(len(steps)))))
    return subjects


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
