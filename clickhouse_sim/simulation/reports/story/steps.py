"""Describe each recorded event as a sentence and an arrow."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress

from clickhouse_sim.simulation.harness.recording import Event, Operation, Recording
from clickhouse_sim.simulation.model.names import display
from clickhouse_sim.simulation.world.marks import FAULT_LABELS, Mark
from clickhouse_sim.timeline.sequence import COORDINATOR, Step
from replica.api.commands import InsertStatus
from replica.protocol.quoting import abbreviated

CLIENTS = "clients"
REQUEST_MARKS = (Mark.ASKED, Mark.ANSWERED, Mark.FAILED, Mark.UNKNOWN)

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
    Mark.MESSAGE_LOST: "{rest}",
}
_SENTENCES = _TO_COORDINATOR | _FROM_COORDINATOR | _LOCAL
_EMPTY: tuple[object, ...] = ("", None, [], (), {})
# The commands whose class name is not their SQL keywords.
_KEYWORDS = {
    "AlterSettings": "ALTER TABLE",
    "Mutate": "ALTER TABLE",
    "CreateView": "CREATE MATERIALIZED VIEW",
    "CreatePlainView": "CREATE VIEW",
    "FlushAsyncInserts": "SYSTEM FLUSH ASYNC INSERT QUEUE",
}
_IN_KEYWORDS = ("kind", "what", "action", "stop", "detach")


def fault_label(event: Event) -> str:
    """Return "" if the event is not a fault."""
    return "" if event.detail.ends_fault else event.detail.label or FAULT_LABELS.get(event.mark, "")


def servers_of(recording: Recording) -> list[str]:
    return sorted({life.replica for life in recording.entries} | {each.replica for each in recording.operations})


def operation_of(event: Event, recording: Recording) -> Operation:
    assert event.operation is not None
    return recording.operations[event.operation]


def request_name(operation: Operation) -> str:
    """Return a command's SQL keywords, or the kind of any other request."""
    match asked := operation.asked:
        case {"kind": "SwitchAction"}:
            return f"SYSTEM {'STOP' if asked['stop'] else 'START'} {asked['action']}"
        case {"kind": "ReplacePartition", "replace": False}:
            return "ATTACH PARTITION FROM"
        case {"kind": str(kind)}:
            words = _KEYWORDS.get(kind) or re.sub(r"\B(?=[A-Z])", " ", kind).upper()
            words = words.replace("DROP", "DETACH") if asked.get("detach") else words
            words = words.replace("PARTITION", "PART") if asked.get("part") else words
            words += " ALL" if kind == "DropPartition" and not (asked["partition"] or asked["partition_id"]) else ""
            return f"SYSTEM {words}" if kind.endswith("Replica") else words
    return str(asked.get("what", "request"))


def request_text(operation: Operation, length: int = 160) -> str:
    """Return the request's name and its other arguments, without the empty and false ones."""
    arguments = (each for each in operation.asked.items() if each[0] not in _IN_KEYWORDS and each[1] is not False)
    return abbreviated(f"{request_name(operation)} {_arguments_text(arguments)}".rstrip(), length)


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
    client, server, number = f'Client "{operation.client}"', operation.replica, f"#{operation.number}"
    if event.mark is Mark.ASKED:
        return Step(
            CLIENTS, server, f"{client} sends {number} to {server}: {request_text(operation)}", seconds=event.seconds
        )
    answer = abbreviated(operation.answer or "OK", 300)
    if operation.status is InsertStatus.QUEUED:
        answer = "queued for an asynchronous insert, so the rows may or may not be stored later"
    elif event.mark is Mark.UNKNOWN:
        return Step(
            CLIENTS, CLIENTS, f"{client} does not know the outcome of {number}: {answer}", seconds=event.seconds
        )
    verb = "rejects" if event.mark is Mark.FAILED else "responds to"
    return Step(server, CLIENTS, f"{server} {verb} {number}: {answer}", "response", event.seconds)


def _protocol_step(event: Event, actors: dict[str, str]) -> Step:
    detail = event.detail
    rest = detail.wording.replace("{multi}", display(detail.multi)) if detail.multi else detail.wording
    rest = rest or display(event.what).removeprefix(event.entry).lstrip(" =")
    text = _SENTENCES.get(event.mark, "{who} {rest}").format(who=event.who, entry=event.entry, rest=rest).rstrip(": ")
    source = target = actors.get(event.who, "")
    kind = "request"
    if event.mark in _TO_COORDINATOR:
        source, target = source or CLIENTS, COORDINATOR
    elif event.mark in _FROM_COORDINATOR:
        source, target, kind = COORDINATOR, target or CLIENTS, "response"
    elif detail.link and actors.keys() >= set(detail.link):
        source, target = (actors[name] for name in detail.link)
    if label := fault_label(event):
        text, kind = f"{label.capitalize()}: {text}", "fault"
    return Step(source, target, text, kind, event.seconds)
