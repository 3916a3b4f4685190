"""Select the steps that concern one request or one part."""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from clickhouse_sim.simulation.harness.operations import Operation, request_text
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.reports.story.path import path_to
from clickhouse_sim.simulation.world.events import Event, Kind
from replica.protocol.part_name import PartName

_PART = re.compile(r"\b[0-9A-Za-z-]+(?:_\d+){3,4}\b")


class Subject(NamedTuple):
    """A retry has no `steps`, and shows those of the subject `repeats`."""

    group: str
    key: str
    label: str
    steps: list[int]
    repeats: str = ""


class Subjects:
    def __init__(self, recording: Recording) -> None:
        self._recording = recording
        self._by_request: dict[int, list[int]] = defaultdict(list)
        self._by_part: dict[str, list[int]] = defaultdict(list)
        self._fates: dict[str, list[int]] = defaultdict(list)  # merges and removals
        self._refusals: list[Event] = []
        self._faults = _steps(event for event in recording.events if event.kind.label)
        for event in filter(_is_shown, recording.events):
            self._index(event)

    def _index(self, event: Event) -> None:
        steps = [event.step]
        if event.operation is not None:
            steps = self._by_request[event.operation]
            steps.append(event.step)
        if event.kind in (Kind.IS_REFUSED, Kind.FINDS_DUPLICATE):
            self._refusals.append(event)
        for part in event.sources:
            self._fates[part].append(event.step)
        for part in {*event.parts, *_PART.findall(event.text)}.difference(event.sources):
            self._by_part[part] += steps

    def all(self, failure: str, steps: int) -> Iterator[Subject]:
        """The first subject is shown initially."""
        if self._recording.recorder.has_violation and (path := _steps(path_to(failure, self._recording.events))):
            yield Subject("Run", "violation", "Steps to the violation", path)
        yield Subject("Run", "all", "All steps", list(range(steps)))
        if summary := set(self._faults).union(*self._by_request.values()):
            yield Subject("Run", "summary", "Requests and faults", sorted(summary))
        if self._faults:
            yield Subject("Run", "faults", "Faults", self._faults)
        yield from self._requests()
        for part in map(str, sorted(filter(None, map(PartName.try_parse, self._by_part)))):
            yield Subject("Parts", part, part, sorted({*self._with_faults(self._by_part[part]), *self._fates[part]}))

    def _requests(self) -> Iterator[Subject]:
        """An insert is shown with its retries, which are the requests with the same content."""
        retries: dict[str, list[Operation]] = defaultdict(list)
        shown = [each for each in self._recording.operations if each.number in self._by_request]
        for each in shown:
            retries[_content(each)].append(each)
        for each in shown:
            label = f"#{each.number} to {each.replica}, {each.outcome or 'unknown'}: {request_text(each, 70)}"
            group, same = "Inserts" if _is_insert(each) else "Other requests", retries[_content(each)]
            if each is not same[0]:
                yield Subject(group, f"#{each.number}", label, [], f"#{same[0].number}")
                continue
            parts = {part for retry in same for part in _PART.findall(retry.answer)}
            steps = [step for retry in same for step in self._request_steps(retry)]
            steps += [step for part in parts for step in self._by_part.get(part, ())]
            yield Subject(group, f"#{each.number}", label, self._with_faults(steps))

    def _request_steps(self, operation: Operation) -> list[int]:
        own = self._by_request[operation.number]
        refusals = (event.step for event in self._refusals if event.who == operation.replica)
        return [*own, *(step for step in refusals if own[0] <= step <= own[-1])]

    def _with_faults(self, steps: list[int]) -> list[int]:
        first, last = bisect_left(self._faults, min(steps)), bisect_right(self._faults, max(steps))
        return sorted({*steps, *self._faults[first:last]})


def _is_shown(event: Event) -> bool:
    """A scenario has its own sentence for a request, in the same step or the one before."""
    return event.is_step or (event.operation is not None and event.step >= 0)


def _steps(events: Iterable[Event]) -> list[int]:
    return sorted({event.step for event in events if _is_shown(event)})


def _is_insert(operation: Operation) -> bool:
    return operation.asked.get("what") == "insert"


def _content(operation: Operation) -> str:
    return repr(operation.asked if _is_insert(operation) else operation.number)
