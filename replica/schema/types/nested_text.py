"""Tokenize ClickHouse's text for arrays, tuples and maps: `[1,2]`, `(1,'a')`, `{'k':[NULL]}`.

The element types parse the resulting scalar values.
"""

from __future__ import annotations

import re

from replica.protocol.quoting import literal_bytes

_SPACE = re.compile(r"\s*")
_QUOTED = re.compile(r"'((?>[^'\\]|\\.|'')*+)'", re.DOTALL)
_BARE = re.compile(r"[^\s,:\[\](){}']+(?::[^\s,\[\](){}']+)*")


class NestedText:
    """A place in such a text. All that is not as it should be raises ValueError."""

    def __init__(self, text: bytes) -> None:
        self._text = text.decode("utf-8", "surrogateescape")
        self._at = 0

    def take(self, token: str) -> bool:
        """Step over the token, and space before it, if it comes next."""
        self._skip_space()
        if not self._text.startswith(token, self._at):
            return False
        self._at += len(token)
        return True

    def expect(self, token: str) -> None:
        if not self.take(token):
            raise ValueError(f"{token!r} is missing at character {self._at} of {self._text!r}")

    def end(self) -> None:
        """Nothing but space may come any more."""
        self._skip_space()
        if self._at < len(self._text):
            raise ValueError(f"{self._text[self._at :]!r} is left over")

    def leaf(self, quoted: bool) -> bytes | None:
        """The text of one leaf, which must be in quotes if `quoted`; None for NULL."""
        self._skip_space()
        match = _QUOTED.match(self._text, self._at)
        if match is not None:
            self._at = match.end()
            return literal_bytes(match[0])
        match = _BARE.match(self._text, self._at)
        if match is None:
            raise ValueError(f"a value is missing at character {self._at} of {self._text!r}")
        self._at = match.end()
        if match[0].upper() == "NULL":
            return None
        if quoted:
            raise ValueError(f"{match[0]!r} must be quoted")
        return match[0].encode("utf-8", "surrogateescape")

    def _skip_space(self) -> None:
        space = _SPACE.match(self._text, self._at)
        assert space is not None, "it matches nothing at least"
        self._at = space.end()
