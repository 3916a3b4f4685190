"""Distinguishes an interrupted append from corruption in a local deduplication log file.

ClickHouse's format has no checksums, so only damage that breaks its syntax can be detected. A digit that changes to
another digit in a hash, block number or level is not detected. Neither is truncation at the end of a record.
"""

from __future__ import annotations

import re

from replica.api.errors import CorruptedData
from replica.protocol.part_name import PartName

# The id is `<partition>_<hash>_<hash>`, with the same partition as the part.
_RECORD = re.compile(rb"[12]\t(?P<part>(?P<partition>[0-9A-Za-z-]+)_[0-9_]+)\t(?P=partition)_[0-9]+_[0-9]+")
_RECORD_PREFIX = re.compile(rb"([12](\t([0-9A-Za-z_-]+(\t([0-9A-Za-z-]+(_[0-9]*){0,2})?)?)?)?)?")


def intact_length(content: bytes) -> int:
    """Return the length of the complete records. Raises CorruptedData unless the rest is a torn tail.

    A torn tail is the start of one record, optionally followed by the zero bytes that a power loss can leave.
    """
    *lines, tail = content.split(b"\n")
    for number, line in enumerate(lines, start=1):
        match = _RECORD.fullmatch(line)
        if match is None or PartName.try_parse(match["part"].decode()) is None:
            raise CorruptedData(f"line {number} is not a valid record")
    if not _RECORD_PREFIX.fullmatch(tail.rstrip(b"\0")):
        raise CorruptedData(f"line {len(lines) + 1} is not a valid record")
    return len(content) - len(tail)
