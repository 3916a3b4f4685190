"""How ClickHouse writes names and texts where they need quotes or escapes (`WriteHelpers.h`), and sizes for people
(`formatReadable.h`); what was meant when a name is not known."""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterable

from replica.api.errors import CannotParseText

_ESCAPES = {
    "\b": "\\b",
    "\f": "\\f",
    "\n": "\\n",
    "\r": "\\r",
    "\t": "\\t",
    "\0": "\\0",
    "\\": "\\\\",
}
_CONTROL = re.compile(r"[\b\f\n\r\t\0]")
_UNESCAPES = {text[1]: char for char, text in _ESCAPES.items()}
_IN_LITERALS = {**_UNESCAPES, "a": "\a", "v": "\v", "e": "\x1b", "N": "", **{char: char for char in "'\"`/="}}
_ESCAPED_IN_LITERAL = re.compile(r"\\x([0-9A-Fa-f]{2})|\\(.)|'(')", re.DOTALL)
_PLAIN_IDENTIFIER = re.compile(r"[A-Za-z_][A-Za-z0-9_]*", re.ASCII)
_KEYWORDS = ("all", "distinct", "from", "select", "some", "table", "top", "values")
_LITERALS = ("false", "inf", "infinity", "nan", "null", "true")


def escape(text: str, quote: str = "'") -> str:
    """The text with control characters, backslashes and the quote character escaped by a backslash."""
    text = text.replace("\\", "\\\\")
    if quote:
        text = text.replace(quote, f"\\{quote}")
    return text if text.isprintable() else _CONTROL.sub(lambda match: _ESCAPES[match[0]], text)


def unescape(text: str) -> str:
    """What `escape` was given. Raises CannotParseText when a backslash has nothing after it."""

    def meant(match: re.Match[str]) -> str:
        char = match.group(1)
        if not char:
            raise CannotParseText(f"a backslash at the end of {text!r} escapes nothing")
        return _UNESCAPES.get(char, char)

    return re.sub(r"\\(.?)", meant, text, flags=re.DOTALL)


def string_literal(text: str) -> str:
    """The text in single quotes."""
    return f"'{escape(text)}'"


def literal_bytes(literal: str) -> bytes:
    """The bytes that a literal in single quotes stands for; an unknown escape stands for itself.

    A byte that is no UTF-8 is a lone surrogate in the text, and that byte again in the answer.
    """

    def meant(match: re.Match[str]) -> str:
        if match[1]:
            return bytes.fromhex(match[1]).decode("utf-8", "surrogateescape")
        return _IN_LITERALS.get(match[2] or match[3], match[0])

    return _ESCAPED_IN_LITERAL.sub(meant, literal[1:-1]).encode("utf-8", "surrogateescape")


def backquote(name: str) -> str:
    """The name in backquotes."""
    return f"`{escape(name, quote='`')}`"


def backquote_if_needed(name: str) -> str:
    """The name as an expression shows it: bare when it is a plain identifier, else in backquotes."""
    plain = _PLAIN_IDENTIFIER.fullmatch(name) and name.lower() not in _KEYWORDS + _LITERALS
    return name if plain else backquote(name)


def did_you_mean(name: str, known: Iterable[str]) -> str:
    """` Did you mean 'x'?` for the nearest known name, or nothing when none is near. Case does not count."""
    by_folded = {candidate.casefold(): candidate for candidate in known}
    near = difflib.get_close_matches(name.casefold(), by_folded, n=1)
    return f" Did you mean {by_folded[near[0]]!r}?" if near else ""


def readable_size(size: int) -> str:
    """A number of bytes as messages have it: `1.50 GiB`."""
    scaled, units = float(size), iter(("B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"))
    unit = next(units)
    while scaled >= 1024 and (larger := next(units, None)):
        scaled, unit = scaled / 1024, larger
    return f"{scaled:.2f} {unit}"


def abbreviated(text: str, length: int = 200) -> str:
    """Shorten user input that is quoted in a message."""
    return text if len(text) <= length else f"{text[:length]}…"
