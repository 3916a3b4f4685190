"""The bars of the overview: client requests, server lifetimes and queue entries."""

from __future__ import annotations

from typing import Any

from clickhouse_sim.simulation.harness.recording import EntryLife, Operation, Recording
from clickhouse_sim.simulation.reports.story.steps import request_name, request_text, servers_of
from clickhouse_sim.simulation.reports.story.subjects import parts_in
from clickhouse_sim.simulation.world.marks import Mark
from replica.protocol.log_entry import INSERT_TYPES, MERGE_TYPES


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
    for replica in servers_of(recording):
        lanes.append({"who": replica, "name": replica, "bars": _lives(replica, recording)})
        for pool in ("fetches", "merges", "common"):
            own = [life for life in recording.entries if life.replica == replica and _pool(life) == pool]
            if own:
                lanes.append({"who": "", "name": f"{replica} {pool}", "bars": [_entry(life) for life in own]})
    return lanes


def _pool(life: EntryLife) -> str:
    kind = life.type or life.text.partition(" ")[0]
    if kind in INSERT_TYPES:
        return "fetches"
    return "merges" if kind in MERGE_TYPES else "common"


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


def _entry(life: EntryLife) -> dict[str, Any]:
    reasons = "\n".join(f"{seconds:.1f}  {reason}" for seconds, reason in life.reasons[-5:])
    part = next(iter(parts_in(life.text)), "")
    return {
        "label": part or life.text,
        "subject": part,
        "from": life.pulled,
        "to": life.removed,
        "kind": "entry",
        "says": f"{life.znode} = {life.text}\nattempts: {len(life.attempts)}\n{reasons}".rstrip(),
        "inner": life.attempts,
    }


def _lives(replica: str, recording: Recording) -> list[dict[str, Any]]:
    """Return the periods in which the server ran."""
    bars: list[dict[str, Any]] = []
    for event in recording.events:
        if event.who != replica:
            continue
        if event.mark is Mark.RESTART:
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
        elif event.mark in (Mark.CRASH, Mark.STOP) and bars:
            bars[-1]["to"] = event.seconds
    return bars
