"""The tokens of SQL text. This needs no engine, so quick commands can use it."""

from __future__ import annotations

import re
from collections.abc import Iterator

from replica.api.errors import SqlSyntaxError

_QUOTED = r"""'(?>[^'\\]++|\\.|'')*+'|`(?>[^`\\]++|\\.|``)*+`|"(?>[^"\\]++|\\.|"")*+\""""
_TOKEN = re.compile(
    r"(?P<comment>(?:--|//|#[ !])[^\n]*|\ufeff)"
    r"|(?P<parameter>\{\s*[\w$]+\s*:\s*[A-Za-z](?>[^{}']|'(?>[^'\\]|\\.)*+')*+\})"
    rf"|{_QUOTED}|\$(?P<tag>\w*)\$.*?\$(?P=tag)\$|(?P<open>/\*|['`\"])|[\w$]+|\S",
    re.DOTALL,
)
_COMMENT_MARK = re.compile(r"/\*|\*/")


def tokens(text: str, position: int = 0) -> Iterator[re.Match[str]]:
    """Yield the tokens other than comments. Raises SqlSyntaxError for an unclosed quote or comment."""
    while token := _TOKEN.search(text, position):
        position = token.end()
        if token["open"]:
            position = _end_of_comment(token)
        elif not token["comment"]:
            yield token


def _end_of_comment(opening: re.Match[str]) -> int:
    text, start, depth = opening.string, opening.start(), 0
    is_comment = opening[0] == "/*"
    if is_comment:
        for mark in _COMMENT_MARK.finditer(text, start):
            depth += 1 if mark[0] == "/*" else -1
            if depth == 0:
                return mark.end()
    line, column = text.count("\n", 0, start) + 1, start - text.rfind("\n", 0, start)
    raise SqlSyntaxError(
        f"a {'comment' if is_comment else 'quote'} ({opening[0]}) is opened at line {line}, column {column}, "
        "and never closed"
    )
