"""Selects the steps of a timeline that concern one request, one part or the violation."""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from clickhouse_sim.simulation.harness.operations import Operation, request_text
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.world.events import Event, Kind
from replica.protocol.part_name import PartName

_PART = re.compile(r"\b[0-9A-Za-z-]+(?:_\d+){3,4}\b")

_NAMES = re.compile(
    r"(?:queue|log)-\d{10}|\bblock \d+\b|#\d+|[0-9A-Za-z-]+_\d+_\d+_\d+(?:_\d+)?\b|\d+_\d{15,}_\d{15,}"
)
# The names in one event of these kinds are related, such as a block and the part that stores it.
_RELATING_KINDS = (Kind.SENDS, Kind.IS_ANSWERED, Kind.GETS_NO_OUTCOME, Kind.COMMITS, Kind.APPENDS)
_MAX_DISTANCE = 2  # from a block to its parts, and from those to their merges
_MAX_EVENTS = 60
_FALLBACK_EVENTS = 20
_LASTING_SECONDS = 180  # a fault that began this long before the first event may still be active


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
        """Yield the subjects in the order of the menu. The page opens with the first one."""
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
        """Yield a subject for each request. An insert includes its retries, which have the same content."""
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
    """Return whether the event belongs to a step. In a scenario, a request shares that of its own sentence."""
    return event.is_step or (event.operation is not None and event.step >= 0)


def _steps(events: Iterable[Event]) -> list[int]:
    return sorted({event.step for event in events if _is_shown(event)})


def _is_insert(operation: Operation) -> bool:
    return operation.asked.get("what") == "insert"


def _content(operation: Operation) -> str:
    return repr(operation.asked if _is_insert(operation) else operation.number)


def path_to(evidence: str, events: Sequence[Event]) -> list[Event]:
    """Return the events that led to a violation, in order, and the violation. Of repeated events, only the last.

    The search starts from the names in the evidence, and continues with related ones. If there are too many events,
    the most closely related ones are kept. If no event has such a name, the last events of the run are returned.
    """
    names, candidates = _names(evidence), _last_of_equals(events)
    found: list[Event] = []
    for _ in range(_MAX_DISTANCE + 1):
        nearest = [event for event in candidates if event not in found and _names(event.full_text) & names]
        found += nearest[max(0, len(nearest) + len(found) - _MAX_EVENTS) :]
        names |= _related_names(names, events)
    path = sorted(found or candidates[-_FALLBACK_EVENTS:], key=lambda event: event.seconds)
    path = sorted([*path, *_faults_around(path, events)], key=lambda event: event.seconds)
    return [*path, *(event for event in events if event.kind is Kind.VIOLATION)]


def _last_of_equals(events: Iterable[Event]) -> list[Event]:
    last: dict[tuple[str, Kind, str], Event] = {}
    for event in events:
        if event.kind is not Kind.VIOLATION:
            key = event.who, event.kind, event.full_text
            last.pop(key, None)
            last[key] = event
    return list(last.values())


def _related_names(names: frozenset[str], events: Iterable[Event]) -> frozenset[str]:
    related = (_names(event.full_text) for event in events if event.kind in _RELATING_KINDS)
    return frozenset().union(*(each for each in related if each & names))


def _faults_around(found: Sequence[Event], events: Iterable[Event]) -> list[Event]:
    """Return the faults that hit the participants, or their links, during these events. Also return the last fault of
    each kind shortly before, since it may still have been active."""
    if not found:
        return []
    who, first, last = {event.who for event in found}, found[0].seconds, found[-1].seconds
    faults = [each for each in events if each.kind.label and who & {each.who, *each.text.split()}]
    before = {(each.who, each.kind): each for each in faults if 0 < first - each.seconds <= _LASTING_SECONDS}
    return [*before.values(), *(each for each in faults if first <= each.seconds <= last and each not in found)]


def _names(text: str) -> frozenset[str]:
    return frozenset(_NAMES.findall(text))
