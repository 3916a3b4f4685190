"""Selects the events related to a violation, starting from the names in its message.

Names that occur in the same client operation or log entry are related, up to two steps away. A block thus leads to
its parts, and those lead to their merges.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from clickhouse_sim.simulation.world.events import Event, Kind

_NAMES = re.compile(
    r"(?:queue|log)-\d{10}|\bblock \d+\b|#\d+|[0-9A-Za-z-]+_\d+_\d+_\d+(?:_\d+)?\b|\d+_\d{15,}_\d{15,}"
)
_KINSHIP = (Kind.SENDS, Kind.IS_ANSWERED, Kind.GETS_NO_OUTCOME, Kind.COMMITS, Kind.APPENDS)
_STEPS = 2
_LONGEST = 60
_LAST = 20
_LASTING_SECONDS = 180


def path_to(evidence: str, events: Sequence[Event]) -> list[Event]:
    """Return the events that led to a violation, in order, and the violation. Of repeated events, only the last.

    If there are too many, the most closely related ones are kept. If no event has a name from the evidence, the last
    events of the run are returned.
    """
    names, candidates = _names(evidence), _last_of_equals(events)
    found: list[Event] = []
    for _ in range(_STEPS + 1):
        nearest = [event for event in candidates if event not in found and _names(event.full_text) & names]
        found += nearest[max(0, len(nearest) + len(found) - _LONGEST) :]
        names |= _kin(names, events)
    way = sorted(found or candidates[-_LAST:], key=lambda event: event.seconds)
    way = sorted([*way, *_faults(way, events)], key=lambda event: event.seconds)
    return [*way, *(event for event in events if event.kind is Kind.VIOLATION)]


def _last_of_equals(events: Iterable[Event]) -> list[Event]:
    last: dict[tuple[str, Kind, str], Event] = {}
    for event in events:
        if event.kind is not Kind.VIOLATION:
            key = event.who, event.kind, event.full_text
            last.pop(key, None)
            last[key] = event
    return list(last.values())


def _kin(names: frozenset[str], events: Iterable[Event]) -> frozenset[str]:
    related = (_names(event.full_text) for event in events if event.kind in _KINSHIP)
    return frozenset().union(*(each for each in related if each & names))


def _faults(found: Sequence[Event], events: Iterable[Event]) -> list[Event]:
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
