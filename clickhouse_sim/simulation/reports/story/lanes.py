"""The bars of the overview: client requests, server lifetimes and queue entries."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from clickhouse_sim.simulation.harness.operations import Operation, request_name, request_text
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.world.events import Event, Kind, QueueEntry
from replica.protocol.log_entry import INSERT_TYPES, MERGE_TYPES

_ENDS_OF_LIFE = (Kind.CRASH, Kind.POWER_LOSS, Kind.STOPS)


@dataclass(slots=True)
class _EntryLife:
    """An entry in one replica's queue. An attempt is its beginning and its end."""

    replica: str
    entry: QueueEntry
    queued: float
    removed: float | None = None
    attempts: list[tuple[float, float | None]] = field(default_factory=list)
    reasons: list[Event] = field(default_factory=list)

    def follow(self, event: Event) -> None:
        """Any further event of the entry ends its running attempt."""
        if self.attempts and self.attempts[-1][1] is None:
            self.attempts[-1] = self.attempts[-1][0], event.seconds
        if event.kind is Kind.STARTS_ENTRY:
            self.attempts.append((event.seconds, None))
        elif event.kind in (Kind.WAITS, Kind.FAILS):
            self.reasons.append(event)
        elif event.kind is Kind.FINISHES:
            self.removed = event.seconds


def lanes_of(recording: Recording) -> list[dict[str, Any]]:
    clients = sorted({operation.client for operation in recording.operations})
    lanes: list[dict[str, Any]] = [
        {
            "who": client,
            "name": client,
            "bars": [_operation(each) for each in recording.operations if each.client == client],
        }
        for client in clients
    ]
    entries = _entry_lives(recording.events)
    for replica in sorted({each.replica for each in recording.operations} | {life.replica for life in entries}):
        lanes.append({"who": replica, "name": replica, "bars": _lives(replica, recording)})
        for pool in ("fetches", "merges", "common"):
            own = [life for life in entries if life.replica == replica and _pool(life.entry) == pool]
            if own:
                lanes.append({"who": "", "name": f"{replica} {pool}", "bars": [_entry(life) for life in own]})
    return lanes


def _entry_lives(events: list[Event]) -> list[_EntryLife]:
    lives = []
    latest: dict[str, _EntryLife] = {}  # by path, which a replica that is created again reuses
    for event in events:
        if event.kind in (*_ENDS_OF_LIFE, Kind.BECOMES_READONLY):
            for life in latest.values():
                if life.replica == event.who:
                    life.follow(event)
        for entry in event.entries:
            if event.kind in (Kind.COPIES, Kind.QUEUES) or entry.path not in latest:  # or it is older than the run
                latest[entry.path] = _EntryLife(event.who, entry, event.seconds)
                lives.append(latest[entry.path])
            latest[entry.path].follow(event)
    return lives


def _pool(entry: QueueEntry) -> str:
    if entry.type in INSERT_TYPES:
        return "fetches"
    return "merges" if entry.type in MERGE_TYPES else "common"


def _operation(operation: Operation) -> dict[str, Any]:
    asked = request_text(operation)
    return {
        "from": operation.began,
        "to": operation.ended,
        "kind": operation.outcome or "unknown",
        "label": f"#{operation.number} {request_name(operation)}",
        "subject": f"#{operation.number}",
        "says": f"#{operation.number} {operation.replica}: {asked}\n{operation.outcome}: {operation.answer}",
        "inner": [],
    }


def _entry(life: _EntryLife) -> dict[str, Any]:
    entry = life.entry
    reasons = "\n".join(f"{event.seconds:.1f}  {event.text}" for event in life.reasons[-5:])
    return {
        "label": entry.part or entry.type,
        "subject": entry.part,
        "from": life.queued,
        "to": life.removed,
        "kind": "entry",
        "says": f"{entry.type} {entry.part}\nattempts: {len(life.attempts)}\n{reasons}".rstrip(),
        "inner": life.attempts,
    }


def _lives(replica: str, recording: Recording) -> list[dict[str, Any]]:
    """Return the periods in which the server ran."""
    bars: list[dict[str, Any]] = []
    for event in recording.events:
        if event.who != replica:
            continue
        if event.kind is Kind.STARTS:
            bars.append(
                {
                    "from": event.seconds,
                    "to": None,
                    "kind": "life",
                    "label": "running",
                    "says": f"{replica} is running",
                    "inner": [],
                }
            )
        elif event.kind in _ENDS_OF_LIFE and bars:
            bars[-1]["to"] = event.seconds
    return bars
