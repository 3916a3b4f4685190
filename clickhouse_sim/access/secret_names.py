"""The names that mark a value as secret, and the places in a text where such values are written.

One list serves options, variables, headers and the parameters of URLs. A password is always secret. A key or a token
can also be a column or a position, so `redaction` decides by its value whether to hide it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import NamedTuple

PASSWORD = r"(?:password|passwd|secret|secret[-_](?:access[-_])?key)"
QUOTED = r"""'(?>[^'\\\n]|\\.|'')*+'|"(?:[^"\\\n]|\\.)*\""""

_SECRET = re.compile(rf"(?:{PASSWORD}|token|key|credentials?|passphrase|(?<=[-_])(?:pass|pwd))$", re.IGNORECASE)
# ClickHouse's settings and clauses, and the position in a list of pages.
_PUBLIC = re.compile(
    r"(?:(?:dedup|deduplication|page)[-_]?token|(?:sort|sorting|partition|shard|sharding|quota|replicas_custom)[-_]?key)$",
    re.IGNORECASE,
)
# In code and SQL, most other names that end in `key` are those of columns and arguments.
_ACCESS_KEY = re.compile(r"(?:api|access|account|app|auth|license|private|secret)[-_.]?key$|(?<!key)$", re.IGNORECASE)
_ONLY_IN_URLS = ("pass", "pwd", "auth")

_WORD = r"""[^\s'"`;&|<>()\\]++"""
_VALUE = rf"{QUOTED}|{_WORD}"
# Each form is a name with its separator, and the value that follows. The patterns are compiled on first use.
_OPTION = r"""(?<![\w-])(--?[A-Za-z][\w.-]*+)(?:=|[ \t]+(?!-)|['"], +(?!['"]-))""", _VALUE
_VARIABLE = r"(?<![\w?&-])([A-Z][A-Z0-9_]*+)=", rf"{QUOTED}|{_WORD}(?!\()"
_HEADER = r"""(?<![\w-])(\w++-[\w-]++)['"]?: *""", _VALUE
_PARAMETER = r"(?:[?&]|&amp;)([\w.-]++)=", r"""[^\s&'"]*[^\s&'",):;]"""
_FIELD = r"""(?<![\w?&.-])([\w.]++)(?:=|['"]?: +|['"]:)""", rf"{QUOTED}|[\w./+=~%@-]{{8,}}+(?![(\[])"
_AUTHORIZATION = (
    r"""(?:(?i:\bAuthorization)['"]?[:=] *b?['"]?(?>[A-Za-z][\w-]{0,19} +|)|\bBearer (?=\S*\d))"""
    r"""(?P<value>[^\s'"]{8,})"""
)
_USER = (
    r"""(?:https?://(?=[^\s/@]*@)|(?<!\S)(?:-u|--user) +['"]?(?=[\w-]+:(?![^\s'"])))"""
    r"""(?P<value>[\w.%~-]++)(?P<password>:[^\s@'"])?"""
)
# That of a URL, of a request line, or in an error of urllib3. The path of a file is no secret.
_PATH = (
    r"""(?:\b(?:https?|wss?)://[^\s/'"]*+|\w:\d{2,5}|\$\{?\w*(?:URL|HOST)\}?"""
    r"""|\b(?:GET|HEAD|POST|PUT|PATCH|DELETE|url:) )(/[^\s?#'"<>`,;)\\]*)"""
)

# The end of the path before a secret: of most webhooks, of Discord's with its number, and of Slack's.
_BEFORE_SECRET = re.compile(r"/(?:[\w-]*hook\w*(?:/\d+)*|private|tokens|keys|services/T\w+/B\w+)/$", re.IGNORECASE)
_TELEGRAM = re.compile(r"bot(?=\d+(?::|%3A))", re.IGNORECASE)
_UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)
_SHORTEST_SEGMENT = 8  # shorter ones are mostly words such as `items`
_MARKER_LENGTH = 80  # bounds the search before each segment
_RANDOM_RUN = 12  # letters and digits without a separator; `events2024` has fewer


class Place(NamedTuple):
    """Where a secret value is written, without its quotes."""

    start: int
    end: int
    is_field: bool = False  # it follows a name as in code or JSON, where the name may be that of a column


def is_secret_name(name: str) -> bool:
    """Return True if an option, variable, header or parameter of this name holds a secret."""
    return bool(_SECRET.search(name)) and not _PUBLIC.search(name)


def secret_places(text: str, *, is_command: bool = False) -> Iterator[Place]:
    """Yield the values that a name or a URL marks as secret. Outside a user's command, `--key` is verify's option."""
    for form in (_OPTION, _VARIABLE, _HEADER):
        yield from _values(text, form, lambda name: is_secret_name(name) and (is_command or name != "--key"))
    yield from _values(text, _PARAMETER, lambda name: is_secret_name(name) or name.lower() in _ONLY_IN_URLS)
    for place in _values(text, _FIELD, lambda name: is_secret_name(name) and bool(_ACCESS_KEY.search(name))):
        yield place._replace(is_field=True)
    yield from (Place(*found.span("value")) for found in re.finditer(_AUTHORIZATION, text))
    for found in re.finditer(_USER, text):
        if _looks_random(found["value"]) or (len(found["value"]) >= _RANDOM_RUN and not found["password"]):
            yield Place(*found.span("value"))
    for found in re.finditer(_PATH, text):
        for start, end in _secret_segments(found[1]):
            yield Place(found.start(1) + start, found.start(1) + end)


def _values(text: str, form: tuple[str, str], is_secret: Callable[[str], bool]) -> Iterator[Place]:
    name_pattern, value_pattern = form
    end = 0
    for name in re.finditer(name_pattern, text):
        if (
            name.start() >= end
            and is_secret(name[1])
            and (value := re.compile(value_pattern).match(text, name.end()))
        ):
            start, end = value.span()
            yield Place(start + 1, end - 1) if value[0][0] in "'\"" else Place(start, end)


def _secret_segments(path: str) -> Iterator[tuple[int, int]]:
    """Yield the segments that look random, or that follow a name such as `hooks` or `token`."""
    previous = ""
    for found in re.finditer(r"[^/]*[^/:.]", path):
        segment = found[0]
        is_marked = _BEFORE_SECRET.search(
            path[max(0, found.start() - _MARKER_LENGTH) : found.start()]
        ) or is_secret_name(previous)
        if bot := _TELEGRAM.match(segment):
            yield found.start() + bot.end(), found.end()
        elif _looks_random(segment) or (is_marked and len(segment) >= _SHORTEST_SEGMENT):
            yield found.span()
        previous = "" if bot else segment


def _looks_random(text: str) -> bool:
    """Return True for a UUID, or a long run in which digits and letters alternate, unlike in `measurements2024`."""
    runs = re.findall(rf"[A-Za-z0-9]{{{_RANDOM_RUN},}}", text)
    return bool(_UUID.search(text)) or any(len(re.findall(r"\d+|\D+", run)) > 3 for run in runs)
