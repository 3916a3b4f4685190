"""Escape text so that a terminal displays it instead of interpreting it."""

_CONTROLS = [code for code in (*range(0x20), *range(0x7F, 0xA0)) if chr(code) not in "\n\t"]
_ESCAPES = {
    **{code: f"\\x{code:02x}" for code in _CONTROLS},
    **{code: f"\\u{code:04x}" for code in range(0xD800, 0xE000)},
    **{0xDC00 + byte: f"\\x{byte:02x}" for byte in range(0x80, 0x100)},  # surrogateescape's invalid UTF-8 bytes
}
_JSON_ESCAPES = {code: f"\\u{code:04x}" for code in _CONTROLS}


def printable(text: str) -> str:
    """Escape invalid UTF-8 and all control characters except newline and tab. Escaping twice changes nothing."""
    return text.translate(_ESCAPES)


def printable_json(text: str) -> str:
    """Escape the control characters that JSON allows in strings (DEL and C1), keeping the document's value."""
    return text.translate(_JSON_ESCAPES)
