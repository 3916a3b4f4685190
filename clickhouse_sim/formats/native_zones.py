"""Put the zone of `DateTime('zone')` columns back into the engine's Native output.

The engine writes for protocol revision 0, which omits it (`NativeWriter.cpp`), so clients would return naive times.
"""

from __future__ import annotations

from collections.abc import Sequence


def with_zones(block: bytes, columns: Sequence[tuple[str, str]]) -> bytes:
    """Return a Native block with the full types of its (name, type) columns.

    A column is left without its zone if the bytes of its header also occur in the data, which must not change.
    """
    for name, type_text in dict(columns).items():
        header = _string(name) + _string("DateTime")
        if type_text.startswith("DateTime(") and block.count(header) == columns.count((name, type_text)):
            block = block.replace(header, _string(name) + _string(type_text))
    return block


def _string(text: str) -> bytes:
    data, length = text.encode(errors="surrogateescape"), bytearray()
    size = len(data)
    while size > 0x7F:
        length.append(size & 0x7F | 0x80)
        size >>= 7
    return bytes([*length, size]) + data
