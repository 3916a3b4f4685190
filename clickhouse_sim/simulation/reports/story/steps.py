"""Describe the recorded faults and requests as sentences."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable
from contextlib import suppress

from clickhouse_sim.simulation.harness.recording import Event, Operation, Recording
from clickhouse_sim.simulation.world.marks import FAULT_LABELS, Mark
from replica.api.commands import InsertStatus
from replica.protocol.quoting import abbreviated

REQUEST_MARKS = (Mark.ASKED, Mark.ANSWERED, Mark.FAILED, Mark.UNKNOWN)

# {rest} is the event's text. The frames have their own sentences for the other events of the protocol.
_SENTENCES = {
    Mark.SESSION_OPENED: "{who} opens {rest}",
    Mark.SESSION_EXPIRED: "{who}, {rest}",
    Mark.CLONED: "{who} has cloned another replica",
    Mark.LOST: "{who} is lost, {rest}",
    Mark.BROKEN: "{rest}",
    Mark.MESSAGE_LOST: "{rest}",
}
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


def event_text(event: Event, recording: Recording) -> str:
    """Return the sentence of a request, a response or a fault."""
    if event.mark in REQUEST_MARKS:
        return _request_text(event, operation_of(event, recording))
    text = _SENTENCES.get(event.mark, "{who} {rest}").format(who=event.who, rest=event.what)
    label = fault_label(event)
    return f"{label.capitalize()}: {text}" if label else text


def _request_text(event: Event, operation: Operation) -> str:
    client, server, number = f'Client "{operation.client}"', operation.replica, f"#{operation.number}"
    if event.mark is Mark.ASKED:
        return f"{client} sends {number} to {server}: {request_text(operation)}"
    answer = abbreviated(operation.answer or "OK", 300)
    if operation.status is InsertStatus.QUEUED:
        answer = "queued for an asynchronous insert, so the rows may or may not be stored later"
    elif event.mark is Mark.UNKNOWN:
        return f"{client} does not know the outcome of {number}: {answer}"
    number += f" ({request_name(operation)})"
    verb = "rejects" if event.mark is Mark.FAILED else "responds to"
    return f"{server} {verb} {number}: {answer}"
