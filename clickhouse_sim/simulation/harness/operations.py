"""A client's request, and the sentences of its events."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from replica.api.commands import InsertStatus
from replica.protocol.quoting import abbreviated

_EMPTY: tuple[object, ...] = ("", None, [], (), {})
# The commands whose class name is not their SQL keywords.
_KEYWORDS = {
    "AlterSettings": "ALTER TABLE",
    "Mutate": "ALTER TABLE",
    "CreateView": "CREATE MATERIALIZED VIEW",
    "CreatePlainView": "CREATE VIEW",
    "FlushAsyncInserts": "SYSTEM FLUSH ASYNC INSERT QUEUE",
}
_IN_WORDS = ("kind", "what", "action", "stop", "detach", "database", "table", "uuid")


@dataclass(slots=True)
class Operation:
    """A client's request to a replica. Until the response arrives, `ended` is None and `outcome` is empty.

    `outcome` is `ok`, `fail` (it is known that nothing was done) or `unknown`. `status` is that of an insert that got
    a response.
    """

    number: int
    client: str
    replica: str
    asked: dict[str, Any]
    began: float
    ended: float | None = None
    outcome: str = ""
    answer: str = ""
    status: InsertStatus | None = None


def request_sentence(operation: Operation) -> str:
    return f'Client "{operation.client}" sends #{operation.number} to {operation.replica}: {request_text(operation)}'


def response_sentence(operation: Operation) -> str:
    answer = abbreviated(operation.answer or "OK", 300)
    if operation.status is InsertStatus.QUEUED:
        answer = "queued for an asynchronous insert, so the rows may or may not be stored later"
    elif operation.outcome == "unknown":
        return f'Client "{operation.client}" does not know the outcome of #{operation.number}: {answer}'
    verb = "rejects" if operation.outcome == "fail" else "responds to"
    return f"{operation.replica} {verb} #{operation.number} ({request_name(operation)}): {answer}"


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
    """Return the request's name, its table, and its other arguments without the empty and false ones."""
    asked, words = operation.asked, request_name(operation)
    if "into" in asked:
        return abbreviated(f"{words} into {asked['into']}: {asked['rows']}", length)
    if asked.get("table"):
        words += f" {asked['table']}"
    if arguments := _arguments_text(each for each in asked.items() if each[0] not in _IN_WORDS):
        words += f": {arguments}"
    return abbreviated(words, length)


def _arguments_text(arguments: Iterable[tuple[str, object]]) -> str:
    texts = []
    for name, value in arguments:
        if value is True:
            texts.append(name.replace("_", " "))
        elif value is not False and value not in _EMPTY:
            texts.append(f"{name.replace('_', ' ')} {_value_text(value)}")
    return ", ".join(texts)


def _value_text(value: object) -> str:
    match value:
        case {"name": column, "type": type_name}:
            return f"{column} {type_name}"
        case dict():
            return f"({_arguments_text(value.items())})"
        case list() | tuple():
            return f"({', '.join(map(_value_text, value))})"
    return str(value)
