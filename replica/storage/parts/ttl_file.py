"""Write and parse `ttl.txt`, which records when a part's data expire.

With it, TTL merges are selected without reading rows. A part in which nothing is left to expire has no such file.

ClickHouse: MergeTreeDataPartTTLInfo.cpp.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass

from replica.api.errors import CorruptedData
from replica.definition.metadata.ttl import TtlKind
from replica.storage.runtime.environment import PartFiles

TTL_FILE = "ttl.txt"


@dataclass(frozen=True, slots=True)
class TtlRange:
    """The earliest and the latest expiry under one rule, in Unix seconds."""

    kind: TtlKind
    name: str
    min: int
    max: int


def ttl_files(ranges: tuple[TtlRange, ...]) -> list[tuple[str, bytes]]:
    """Return the name and content of `ttl.txt`, or nothing if there are no ranges."""
    return [(TTL_FILE, json.dumps([asdict(each) for each in ranges]).encode())] if ranges else []


def stored_ttl(part: PartFiles) -> tuple[TtlRange, ...]:
    """Return the ranges in the part's `ttl.txt`, or none if it has no such file. Raises CorruptedData."""
    try:
        listed = json.loads(dict(part.files).get(TTL_FILE, "[]"))
        return tuple(TtlRange(TtlKind(r["kind"]), str(r["name"]), int(r["min"]), int(r["max"])) for r in listed)
    except (ValueError, TypeError, KeyError) as problem:
        raise CorruptedData(f"{TTL_FILE} is invalid: {problem}") from problem
