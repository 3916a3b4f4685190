"""Hide the credentials in DDL text as soon as it is read, so that neither output nor snapshots have them.

ZooKeeper has the statements in clear text, and many engines take a password by position. Therefore every string is
hidden unless its place shows that it is harmless.
"""

from __future__ import annotations

import re

from clickhouse_sim.access.redaction import HIDDEN, redacted
from clickhouse_sim.inspector.sources.shapes import TASK
from clickhouse_sim.inspector.sources.snapshot import Node, Snapshot, Structure, child_of
from clickhouse_sim.sql.passwords import without_passwords
from replica.api.errors import SqlSyntaxError
from replica.protocol.quoting import escape

_TOKEN = re.compile(
    r"""(?P<string>(?<!\w)'(?>[^'\\]|\\.|'')*+(?:'|\\?\Z)|\$(?P<tag>\w*)\$.*?\$(?P=tag)\$)"""
    r"""|(?P<word>\[HIDDEN\]|`(?>[^`\\]|\\.)*+`|"(?>[^"\\]|\\.)*+"|\w+)|[()]""",
    re.DOTALL,
)
_HARMLESS_AFTER = frozenset(("cluster", "uuid", "partition", "part", "id"))
_HARMLESS_CALL = re.compile(r"replicated|(replicated|shared)\w*mergetree|enum(8|16)?|datetime(64)?|distributed")
# These also accept an identifier or a number for a string.
_EXTERNAL_CALL = re.compile(
    r"(materialized)?(mysql|postgresql)|mongodb|redis|remote(secure)?|[jo]dbc|externaldistributed"
    r"|(s3|gcs|oss|cosn|azure\w*|iceberg\w*|deltalake|hudi)(queue|cluster)?"
)
_SECRET_NAME = re.compile(r"(\w+_)?(password|secret|token|key_id|access_key)")
_ESCAPE = re.compile(r"\\(.)", re.DOTALL)
_ESCAPED = {"n": "\n", "t": "\t", "r": "\r", "0": "\0", "b": "\b", "f": "\f"}
_PLAIN_LINE = re.compile(r"(version|hosts|initiator): ")
# Keeper can hold the tables of a Replicated database, named collections, users and functions.
_DEFINITION = re.compile(rb"\s*(CREATE|ATTACH)\s", re.IGNORECASE)
_HAS_EXPRESSIONS = re.compile(r".*/(mutations/[0-9]+|columns|metadata|(log|queue)-[0-9]+)")
_SHORTEST_SOUGHT = 4  # a shorter value also occurs in the ordinary words of an error


def hide_secrets(snapshot: Snapshot) -> None:
    """Rewrite the tasks, their errors, stored definitions and mutation commands."""

    def children(path: str) -> list[str]:
        return [child_of(path, name) for name in snapshot.nodes.get(path, Node()).children]

    for path, node in snapshot.nodes.items():
        if node.data and _DEFINITION.match(node.data):
            _rewrite(node, without_secrets(node.text, set()))
        elif node.data and "/mutations/" in path:
            node.data = shown_znode(path, node.data, None)
    for path, structure in snapshot.structures.items():
        if structure is Structure.DATABASE:
            for table in children(child_of(path, "metadata")):
                _rewrite(snapshot.nodes[table], without_secrets(snapshot.nodes[table].text, set()))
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
        _rewrite(node, without_secrets(node.text, set()))
    elif _HAS_EXPRESSIONS.fullmatch(path):
        lines = data.decode(errors="surrogateescape").split("\n")
        return "\n".join(map(_shown_expressions, lines)).encode(errors="surrogateescape")
    return node.data or b""


def task_of(path: str) -> str:
    """Return the path of the DDL task that a znode holds the text or a status of, or ""."""
    found = re.fullmatch(rf"(.*/{TASK.pattern})(/finished/[^/]+)?", path)
    return found[1] if found else ""


def _shown_expressions(line: str) -> str:
    """An expression has a credential only as the argument of a function. Its other strings are needed as evidence."""
    if "(" not in line:
        return line
    text = unescaped(line)
    try:
        hidden = without_passwords(text)
    except SqlSyntaxError:
        hidden = without_secrets(text, set())
    return line if hidden == text else escape(hidden)


def without_secrets(sql: str, found: set[str]) -> str:
    """Return the text with `HIDDEN` for each possible credential, and add these to `found`."""
    calls, previous = [""], ""

    def rewritten(token: re.Match[str]) -> str:
        nonlocal previous
        text, before = token[0], previous
        previous = text.lower()
        if text == "(":
            calls.append(before)
        elif text == ")" and len(calls) > 1:
            calls.pop()
        is_external = bool(_EXTERNAL_CALL.fullmatch(calls[-1]))
        if token["string"]:
            is_assigned = sql[max(0, token.start() - 3) : token.start()].rstrip().endswith("=")
            if not is_external and (
                (before in _HARMLESS_AFTER and not is_assigned) or _HARMLESS_CALL.fullmatch(calls[-1])
            ):
                return text
        elif not token["word"] or not (is_external or ("source" in calls and _SECRET_NAME.fullmatch(before))):
            return text
        found.add(unescaped(text.strip("'`\"")))
        return f"'{HIDDEN}'"

    return _TOKEN.sub(rewritten, sql)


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
            lines.append(without_secrets(line, set()))
        else:
            hidden = without_secrets(unescaped(line), found)
            lines.append(line if hidden == unescaped(line) else escape(hidden))
    _rewrite(task, "\n".join(lines))
    secrets = found - {HIDDEN, *re.findall(r"\w+", task.text)}  # a string may repeat a name that stays visible
    sought = sorted((each for each in secrets if len(each) >= _SHORTEST_SOUGHT), key=len, reverse=True)
    for status in statuses:
        code, newline, message = status.text.partition("\n")
        if message:
            message = unescaped(message)
            for secret in sought:
                message = message.replace(secret, HIDDEN)
            if found or task.data is None:  # an error can quote a fragment of the statement
                message = without_secrets(message, set())
            _rewrite(status, f"{code}{newline}{escape(redacted(message))}")


def _rewrite(node: Node, text: str) -> None:
    if node.data is not None and text != node.text:
        node.data = text.encode()
