"""Describe each recorded event as a sentence and an arrow."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress

from clickhouse_sim.simulation.harness.recording import Event, Operation, Recording
from clickhouse_sim.simulation.model.names import DISPLAY_NAMES, display
from clickhouse_sim.simulation.world.marks import Mark
from clickhouse_sim.timeline.sequence import COORDINATOR, Step
from replica.protocol.quoting import abbreviated

CLIENTS = "clients"
REQUEST_MARKS = (Mark.ASKED, Mark.ANSWERED, Mark.FAILED, Mark.UNKNOWN)

FAULT_LABELS = {
    Mark.CRASH: "crash",
    Mark.PAUSED: "pause",
    Mark.MESSAGE_LOST: "lost message",
    Mark.CUT: "partition",
    Mark.MUTED: "transaction fault",
    Mark.SESSION_EXPIRED: "session expired",
    Mark.DISK_FAULT: "disk fault",
    Mark.CLOCK_JUMP: "clock jump",
    Mark.SLOW: "slowdown",
    Mark.BAD_WEATHER: "slow network",
    Mark.SPOILED: "corruption",
    Mark.COORDINATOR_RESTART: "coordinator restart",
    Mark.IMPATIENT: "early retries",
    Mark.SENT_TWICE: "double sends",
    Mark.BROKEN: "violation",
}

# {rest} is the event's text without its entry's name.
_TO_COORDINATOR = {
    Mark.SESSION_OPENED: "{who} opens {rest}",
    Mark.NUMBER_ALLOCATED: "{who} allocates a block number: {rest}",
    Mark.LOG_WRITTEN: "{who} writes {entry} to the log: {rest}",
    Mark.PART_REGISTERED: "{who} registers part {rest}",
    Mark.PART_UNREGISTERED: "{who} unregisters part {rest}",
    Mark.DONE: "{who} removes {entry} from its queue: {rest}",
    Mark.CLONED: "{who} has cloned another replica",
}
_FROM_COORDINATOR = {
    Mark.PULLED: "{who} queues {rest} as {entry}",
    Mark.CONFLICT: "The coordinator rejects a transaction of {who}: {rest}",
    Mark.LOST: "{who} is lost, {rest}",
    Mark.SESSION_EXPIRED: "{who}, {rest}",
}
_LOCAL = {
    Mark.STARTED: "{who} executes {entry}, {rest}",
    Mark.ENDED: "{who} ends its attempt at {entry}: {rest}",
    Mark.POSTPONED: "{who} postpones {entry}: {rest}",
    Mark.BROKEN: "{rest}",
}
_SENTENCES = _TO_COORDINATOR | _FROM_COORDINATOR | _LOCAL
# The world's event texts are part of the trace hash, so they are reworded only here.
_REWORDED = {
    r"^goes on$": "resumes",
    r"^cut (\S+) - (\S+)$": r"drops all messages between \1 and \2",
    r"^cut (\S+) > (\S+)$": r"drops all messages from \1 to \2",
    r"^healed (\S+) - (\S+)$": r"heals the link between \1 and \2",
    r"^is to ": "will ",
    r"^Weather\(\w+=(.+), \w+=(.+), \w+=(\d+)\)": r"delays messages by \1 to \2 s and loses \3 in 1000",
}
_EMPTY: tuple[object, ...] = ("", None, [], (), {})


def servers_of(recording: Recording) -> list[str]:
    return sorted({life.replica for life in recording.entries} | {each.replica for each in recording.operations})


def operation_of(event: Event, recording: Recording) -> Operation:
    return recording.operations[int(event.what.partition(" ")[0].removeprefix("#"))]


def request_text(operation: Operation, length: int = 160) -> str:
    """Return the kind of request and its arguments, without the empty ones."""
    kind, *arguments = operation.asked.items() or [("", "request")]
    return abbreviated(f"{kind[1]} {_arguments_text(arguments)}".rstrip(), length)


def _arguments_text(arguments: Iterable[tuple[str, object]]) -> str:
    return ", ".join(f"{name}={_value_text(name, value)}" for name, value in arguments if value not in _EMPTY)


def _value_text(name: str, value: object) -> str:
    match value:
        case {"name": column, "type": type_name}:
            return f"{column} {type_name}"
        case dict():
            return f"({_arguments_text(value.items())})"
        case list() | tuple():
            return f"({', '.join(_value_text(name, each) for each in value)})"
        case str() if name == "rows":  # an insert records the repr of a list with its first and last row
            with suppress(ValueError, SyntaxError, TypeError):
                return " … ".join(ast.literal_eval(value)) if value.startswith("[") else value
    return str(value)


def steps_of(recording: Recording) -> Iterator[Step]:
    """Yield one step for each event."""
    actors = {each.client: CLIENTS for each in recording.operations}
    actors |= {name: name for name in (CLIENTS, COORDINATOR, *servers_of(recording))}
    for event in recording.events:
        if event.mark in REQUEST_MARKS:
            yield _request_step(event, operation_of(event, recording))
        else:
            yield _protocol_step(event, actors)


def _request_step(event: Event, operation: Operation) -> Step:
    client, server, number = operation.client, operation.replica, f"#{operation.number}"
    if event.mark is Mark.ASKED:
        return Step(
            CLIENTS, server, f"{client} sends {number} to {server}: {request_text(operation)}", seconds=event.seconds
        )
    answer = abbreviated(operation.answer or "OK", 300)
    if event.mark is Mark.UNKNOWN:
        return Step(
            CLIENTS, CLIENTS, f"{client} does not know the outcome of {number}: {answer}", seconds=event.seconds
        )
    verb = "responds to" if event.mark is Mark.ANSWERED else "rejects"
    return Step(server, CLIENTS, f"{server} {verb} {number}: {answer}", "response", event.seconds)


def _protocol_step(event: Event, actors: dict[str, str]) -> Step:
    rest = display(event.what).removeprefix(event.entry).lstrip(" =")
    if event.mark is Mark.BROKEN:  # a key may contain a colon, too
        key = next((each for each in DISPLAY_NAMES if rest.startswith(f"{each}: ")), "")
        rest = display(key) + rest.removeprefix(key)
    for pattern, wording in _REWORDED.items():
        rest = re.sub(pattern, wording, rest)
    text = _SENTENCES.get(event.mark, "{who} {rest}").format(who=event.who, entry=event.entry, rest=rest).rstrip(": ")
    source = target = actors.get(event.who, "")
    kind = "request"
    if event.mark in _TO_COORDINATOR:
        source, target = source or CLIENTS, COORDINATOR
    elif event.mark in _FROM_COORDINATOR:
        source, target, kind = COORDINATOR, target or CLIENTS, "response"
    elif event.mark is Mark.MESSAGE_LOST:
        _, sender, receiver, *message = event.what.split(" ")
        text = f"from {sender} to {receiver} ({' '.join(message)})"
        if sender in actors and receiver in actors:
            source, target = actors[sender], actors[receiver]
    if label := FAULT_LABELS.get(event.mark):
        text, kind = f"{label.capitalize()}: {text}", "fault"
    return Step(source, target, text, kind, event.seconds)
