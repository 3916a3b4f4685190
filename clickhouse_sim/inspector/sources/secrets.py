"""Hide the credentials in DDL text as soon as it is read, so that neither output nor snapshots have them.

ZooKeeper has the statements in clear text, and many engines take a password by position. Therefore every string is
hidden unless its place shows that it is harmless.
"""

from __future__ import annotations

import hmac
import os
import re

from clickhouse_sim.access.redaction import HIDDEN, redacted, sought, without_passwords, without_strings
from clickhouse_sim.inspector.sources.snapshot import Node, Snapshot, Structure, child_of
from clickhouse_sim.inspector.syntax import flat_terms
from replica.cluster.ddl_queue.entry import TASK
from replica.protocol.quoting import escape

_ESCAPE = re.compile(r"\\(.)", re.DOTALL)
_ESCAPED = {"n": "\n", "t": "\t", "r": "\r", "0": "\0", "b": "\b", "f": "\f"}
_PLAIN_LINE = re.compile(r"(version|hosts|initiator): ")
# Keeper can hold the tables of a Replicated database, named collections, users and functions.
_DEFINITION = re.compile(rb"\s*(CREATE|ATTACH)\s", re.IGNORECASE)
_HAS_EXPRESSIONS = re.compile(r".*/(mutations/[0-9]+|columns|metadata|(log|queue)-[0-9]+)")
_TAG_KEY = os.urandom(32)  # never stored, so that a guess cannot be tested against a tag in a file


def hide_secrets(snapshot: Snapshot) -> None:
    """Rewrite the tasks, their errors, stored definitions and mutation commands."""

    def children(path: str) -> list[str]:
        return [child_of(path, name) for name in snapshot.nodes.get(path, Node()).children]

    for path, node in snapshot.nodes.items():
        if node.data and _DEFINITION.match(node.data):
            _rewrite(node, without_strings(node.text))
        elif node.data and "/mutations/" in path:
            node.data = shown_znode(path, node.data, None)
    for path, structure in snapshot.structures.items():
        if structure is Structure.DATABASE:
            for table in children(child_of(path, "metadata")):
                _rewrite(snapshot.nodes[table], without_strings(snapshot.nodes[table].text))
        elif structure is not Structure.DDL_QUEUE:
            continue
        for task in children(child_of(path, "log") if structure is Structure.DATABASE else path):
            if TASK.fullmatch(task.rpartition("/")[2]):
                statuses = [snapshot.nodes[each] for each in children(f"{task}/finished")]
                _hide_in_task(snapshot.nodes[task], statuses)


def shown_znode(path: str, data: bytes, task: bytes | None) -> bytes:
    """Return a znode's data for display. `task` is the data of `task_of(path)`, if it could be read."""
    node = Node(data)
    if task_of(path) == path:
        _hide_in_task(node, [])
    elif task_of(path) and task is not None:
        _hide_in_task(Node(task), [node])
    elif task_of(path):  # the error may quote anything
        code, newline, message = data.partition(b"\n")
        return code + newline + HIDDEN.encode() if message else data
    elif _DEFINITION.match(data):
        _rewrite(node, without_strings(node.text))
    elif _HAS_EXPRESSIONS.fullmatch(path):
        lines = data.decode(errors="surrogateescape").split("\n")
        return "\n".join(map(_shown_expressions, lines)).encode(errors="surrogateescape")
    return node.data or b""


def string_tags(query: str, shown: str) -> list[str]:
    """Return a tag for each string that `without_strings` has hidden in `shown`.

    In one process, equal strings get equal tags. Credentials may differ between servers, so they all get the same.
    A definition whose strings were hidden before, as in a file of an earlier release, gets none.
    """
    if shown == query:
        return []
    written, hidden = (
        [term.text for term in flat_terms(text) if term.text[0] == "'"] for text in (without_passwords(query), shown)
    )
    if len(written) != len(hidden):
        return []
    strings = (text for text, mark in zip(written, hidden, strict=True) if mark == f"'{HIDDEN}'")
    return [hmac.digest(_TAG_KEY, text.encode(errors="replace"), "sha256")[:8].hex() for text in strings]


def task_of(path: str) -> str:
    """Return the path of the DDL task that a znode holds the text or a status of, or ""."""
    found = re.fullmatch(rf"(.*/{TASK.pattern})(/finished/[^/]+)?", path)
    return found[1] if found else ""


def _shown_expressions(line: str) -> str:
    """An expression has a credential only as the argument of a function. Its other strings are needed as evidence."""
    if "(" not in line:
        return line
    text = unescaped(line)
    hidden = without_passwords(text)
    return line if hidden == text else escape(hidden)


def unescaped(text: str) -> str:
    """Undo the escaping of a value in a task or status. Damaged text is kept as it is."""
    return _ESCAPE.sub(lambda found: _ESCAPED.get(found[1], found[1]), text)


def _hide_in_task(task: Node, statuses: list[Node]) -> None:
    found: set[str] = set()
    lines = []
    for line in task.text.split("\n"):
        if _PLAIN_LINE.match(line):
            lines.append(line)
        elif line.startswith("settings: "):
            lines.append(without_strings(line))
        else:
            hidden = without_strings(unescaped(line), found)
            lines.append(line if hidden == unescaped(line) else escape(hidden))
    _rewrite(task, "\n".join(lines))
    secrets = sought(found - {HIDDEN}, task.text)
    for status in statuses:
        code, newline, message = status.text.partition("\n")
        if message:
            message = unescaped(message)
            if found or task.data is None:  # an error can quote a fragment of the statement
                message = without_strings(message)
            _rewrite(status, f"{code}{newline}{escape(redacted(message, secrets))}")


def _rewrite(node: Node, text: str) -> None:
    if node.data is not None and text != node.text:
        node.data = text.encode()
