"""Validate CSV quoting before Arrow parses the file.

Arrow accepts an unclosed quote at the end of the file and text after a closing quote; ClickHouse rejects both. Both
treat a quote inside an unquoted field as an ordinary character. This module also trims blanks around fields, which
ClickHouse does and Arrow does not.
"""

from __future__ import annotations

import io
import re
from typing import BinaryIO

# Of one field: characters that are no quotes; quoted text up to its closing quote; a quote within unquoted text.
_BEGIN = rb"(?<![^,\r\n])[ \t]*+"
_QUOTED = rb'"[^"]*+(?:""[^"]*+)*+"'
_PLAIN = rb'[^"\r\n \t]++|(?!' + _BEGIN + rb'")[ \t]++'
_LITERAL = rb'(?<=[^,\r\n])"'
_FIELDS = rb"(?:" + _PLAIN + rb"|" + _BEGIN + _QUOTED + rb"[ \t]*+(?=[,\r\n])|" + _LITERAL + rb")*+"

_RECORDS = re.compile(rb"(?:" + _FIELDS + rb"[\r\n]++)*+")
_LAST_RECORD = re.compile(_FIELDS.replace(rb"(?=[,\r\n])", rb"(?=[,\r\n]|\Z)"))
_TEXT_AFTER_QUOTE = re.compile(_FIELDS + _BEGIN + rb"(" + _QUOTED + rb")[ \t]*+([^,\r\n]++)")

_BLANK_AT_AN_END = re.compile(rb"[ \t](?:(?![^,\r\n])|(?<![^,\r\n].))")
_BLANKS_AROUND = re.compile(_BEGIN + rb"(" + _QUOTED + rb")?|(?<![ \t])[ \t]++(?![^,\r\n])")


class CheckedQuotes(io.RawIOBase):
    """The file up to the first record whose quotes are wrong; `problem` says what is wrong with that, "" if nothing.

    A record, with all that its quotes hold, may be `longest_record` bytes long; a longer one is a problem too.
    """

    def __init__(self, raw: BinaryIO, longest_record: int) -> None:
        self._raw = raw
        self._longest_record = longest_record
        self._checked = b""
        self._rest = b""
        self._at_end = False
        self.problem = ""
        self.has_records = False

    def readable(self) -> bool:
        return True

    def read(self, size: int = -1) -> bytes:
        while not self._checked and not self._at_end:
            self._check_more(size)
        if size < 0:
            size = len(self._checked)
        data, self._checked = self._checked[:size], self._checked[size:]
        return data

    def first_line(self) -> bytes:
        """The first line that is not blank, b"" if there is none, without reading over it."""
        while not self._checked.strip() and not self._at_end:
            self._check_more(max(1 << 16, len(self._rest), len(self._checked)))  # Doubling keeps rescans linear.
        lines = self._checked.lstrip(b"\r\n").splitlines()
        return lines[0] if lines else b""

    def _check_more(self, size: int) -> None:
        more = self._raw.read(size)
        data = self._rest + more
        end = len(data) if not more and _LAST_RECORD.fullmatch(data) else _whole_records(data)
        self._checked += _trimmed(data[:end])
        self._rest = data[end:]
        self.has_records |= bool(self._checked.strip())
        self.problem = self._problem(ended=not more)
        self._at_end = bool(self.problem) or not more

    def _problem(self, *, ended: bool) -> str:
        wrong = _TEXT_AFTER_QUOTE.match(self._rest)
        if wrong is not None:
            quoted, after = (text[-40:].decode("utf-8", "replace") for text in wrong.groups())
            return f"the closing quote of {quoted} is followed by {after!r} instead of a comma or the end of the line"
        if self._rest and ended:
            return 'a quote (") is opened and never closed'
        if len(self._rest) > self._longest_record:
            return f'longer than {self._longest_record:,} bytes; is a quote (") opened and never closed?'
        return ""


def _whole_records(data: bytes) -> int:
    found = _RECORDS.match(data)
    return found.end() if found else 0


def _trimmed(records: bytes) -> bytes:
    return _BLANKS_AROUND.sub(rb"\1", records) if _BLANK_AT_AN_END.search(records) else records
