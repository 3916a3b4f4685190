"""Escape text so that a terminal or a spreadsheet displays it instead of interpreting it."""

import re

# Most text has nothing to escape, which a search finds many times faster than `str.translate`.
_CONTROLS = r"\x00-\x08\x0b-\x1f\x7f-\x9f"
_SURROGATES = r"\ud800-\udfff"
_CONTROL = re.compile(f"[{_CONTROLS}]")
_SURROGATE = re.compile(f"[{_SURROGATES}]")
_UNPRINTABLE = re.compile(f"[{_CONTROLS}{_SURROGATES}]")
_INVALID_BYTES = range(0xDC80, 0xDD00)  # as surrogateescape decodes them
_FORMULA = re.compile(r"[\t\r\n]|[\s\0]*[-=+@－＝＋＠]")


def printable(text: str) -> str:
    """Escape invalid UTF-8 and all control characters except newline and tab. Escaping twice changes nothing."""
    return _UNPRINTABLE.sub(_escape, text)


def printable_json(text: str) -> str:
    """Escape the control characters that JSON allows in strings (DEL and C1), keeping the document's value."""
    return _CONTROL.sub(_json_escape, text)


def with_surrogates_spelled(json_text: str) -> str:
    """Replace lone surrogates, which UTF-8 cannot encode, with JSON's escapes."""
    return _SURROGATE.sub(_json_escape, json_text)


def without_formula(text: str) -> str:
    """Put an apostrophe before a text that a spreadsheet could evaluate."""
    return f"'{text}" if _FORMULA.match(text) else text


def _escape(found: re.Match[str]) -> str:
    code = ord(found[0])
    if code < 0x100 or code in _INVALID_BYTES:
        return f"\\x{code & 0xFF:02x}"
    return _json_escape(found)


def _json_escape(found: re.Match[str]) -> str:
    return f"\\u{ord(found[0]):04x}"
