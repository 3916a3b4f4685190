"""Find the error message in a program's output, without its stack trace."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import filterfalse

_PLAIN_LINES = 5
_GROUP_MARGIN = re.compile(r"^ +\| ?")  # of a Python exception group
_PYTHON_FRAME = re.compile(r'\s+File ".*", line \d+')
_AT_FRAME = re.compile(r"\s+at \S.*(\)|:\d+|<anonymous>)( \{| ~?\[.*\])?$")  # Node and Java
_GO_PANIC = re.compile(r"(panic|fatal error): ")
_SERVER_FRAME = re.compile(r"\d+\. .*[ \[]0x[0-9a-f]{6,}")  # drivers append ClickHouse's stack to its message
_EXCEPTION = re.compile(r"\w*(Error|Exception|Throwable)\b")


def error_lines(output: str) -> list[str]:
    """Return the message of the last stack trace, or the last lines if there is none."""
    lines = [text for line in output.splitlines() if (text := _GROUP_MARGIN.sub("", line).rstrip())]
    lines = list(filterfalse(_SERVER_FRAME.match, lines))
    for index in reversed(range(len(lines))):
        line = lines[index]
        if _PYTHON_FRAME.match(line):
            # A wrapping exception, or a program that logs one and continues, has more to say on its last line.
            message = [text for text in lines[index:] if not text[0].isspace()]
            found = message[:1] + message[1:][-1:]
        elif _AT_FRAME.match(line):
            found = _message_before(lines[:index])
        elif _GO_PANIC.match(line):
            found = [line]
        else:
            continue
        return found or lines[-_PLAIN_LINES:]
    return lines[-_PLAIN_LINES:]


def _message_before(lines: Sequence[str]) -> list[str]:
    """The message precedes the frames, and its first line names the exception."""
    message: list[str] = []
    for line in reversed(lines):
        if not _AT_FRAME.match(line) and not line.lstrip().startswith(("at ", "... ")):
            if _EXCEPTION.search(line):
                return [line.strip()]
            message.append(line.strip())
        elif message:
            break
    return message[:1]
