"""Select the events that concern one request or one part."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from clickhouse_sim.simulation.harness.recording import Event, Operation, Recording
from clickhouse_sim.simulation.reports.story.path import path_to
from clickhouse_sim.simulation.reports.story.steps import REQUEST_MARKS, fault_label, operation_of, request_text
from clickhouse_sim.simulation.world.marks import Mark
from replica.protocol.part_name import PartName

_PART = re.compile(r"\b[0-9A-Za-z-]+(?:_\d+){3,4}\b")
_ALLOCATION = re.compile(r"partition (\S+), block-0*(\d+)")


class Subject(NamedTuple):
    """`steps` are positions in the recording's events. A retry has none, and shows those of the subject `repeats`."""

    group: str
    key: str
    label: str
    steps: list[int]
    repeats: str = ""


def parts_in(text: str) -> list[str]:
    return _PART.findall(text)


class Subjects:
    def __init__(self, recording: Recording) -> None:
        self._recording = recording
        self._events = recording.events
        self._by_request: dict[int, list[int]] = defaultdict(list)
        self._by_part: dict[str, list[int]] = defaultdict(list)
        self._fates: dict[str, list[int]] = defaultdict(list)  # merges and removals
        self._entries: dict[tuple[str, str], str] = {}
        self._faults = [index for index, event in enumerate(self._events) if fault_label(event)]
        for index, event in enumerate(self._events):
            self._index(index, event)

    def _index(self, index: int, event: Event) -> None:
        if event.mark in REQUEST_MARKS:
            request = self._by_request[operation_of(event, self._recording).number]
            request.append(index)
            for part in parts_in(event.what):
                self._by_part[part] += request
            return
        if event.mark is Mark.PULLED:
            self._entries[event.who, event.entry] = event.what
        text = _ALLOCATION.sub(r"\1_\2_\2_0", self._entries.get((event.who, event.entry), event.what))
        for position, part in enumerate(parts_in(text)):
            if position == 0 and event.mark is not Mark.PART_UNREGISTERED:
                self._by_part[part].append(index)
            elif event.mark in (Mark.LOG_WRITTEN, Mark.PART_UNREGISTERED):
                self._fates[part].append(index)

    def all(self, failure: str) -> Iterator[Subject]:
        if failure:
            path = set(path_to(failure, self._events))
            steps = [index for index, event in enumerate(self._events) if event in path]
            yield Subject("Run", "violation", "Steps to the violation", steps)
        requests = {index for steps in self._by_request.values() for index in steps}
        yield Subject("Run", "summary", "Requests and faults", sorted({*requests, *self._faults}))
        yield Subject("Run", "faults", "Faults", self._faults)
        yield from self._requests()
        for part in map(str, sorted(filter(None, map(PartName.try_parse, self._by_part)))):
            yield Subject("Parts", part, part, sorted({*self._with_faults(self._by_part[part]), *self._fates[part]}))

    def _requests(self) -> Iterator[Subject]:
        """An insert is shown with its retries, which are the requests with the same content."""
        retries: dict[str, list[Operation]] = defaultdict(list)
        for each in self._recording.operations:
            retries[_content(each)].append(each)
        for each in self._recording.operations:
            label = f"#{each.number} to {each.replica}, {each.outcome or 'unknown'}: {request_text(each, 70)}"
            group, same = "Inserts" if _is_insert(each) else "Other requests", retries[_content(each)]
            if each is not same[0]:
                yield Subject(group, f"#{each.number}", label, [], f"#{same[0].number}")
                continue
            parts = {part for retry in same for part in parts_in(retry.answer)}
            steps = [index for retry in same for index in self._request_steps(retry)]
            steps += [index for part in parts for index in self._by_part[part]]
            yield Subject(group, f"#{each.number}", label, self._with_faults(steps))

    def _request_steps(self, operation: Operation) -> list[int]:
        own = self._by_request[operation.number]
        conflicts = [
            index
            for index in range(own[0], own[-1])
            if (self._events[index].mark, self._events[index].who) == (Mark.CONFLICT, operation.replica)
        ]
        return [*own, *conflicts]

    def _with_faults(self, steps: list[int]) -> list[int]:
        first, last = bisect_left(self._faults, min(steps)), bisect_left(self._faults, max(steps))
        return sorted({*steps, *self._faults[first:last]})


def _is_insert(operation: Operation) -> bool:
    return operation.asked.get("what") == "insert"


def _content(operation: Operation) -> str:
    return repr(operation.asked if _is_insert(operation) else operation.number)
