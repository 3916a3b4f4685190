"""Decode log entries and part names, accepting more ClickHouse releases than a replica does."""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

from coordinator.api import Stat
from replica.api.errors import ClickHouseError
from replica.protocol.log_entry import EntryType, LogEntry, ReplaceRange
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet

_MONTH_RANGE = re.compile(r"\b([0-9]{6})[0-9]{2}_\1[0-9]{2}(?=_-?[0-9]+_-?[0-9]+_[0-9]+)")
# Why a server moves a part to detached/ (MergeTreePartInfo.h, `DETACH_REASONS`), and the suffix for a name in use.
_DIRECTORY = re.compile(
    r"(?:(broken[a-z-]*|covered-by-broken|unexpected|ignored|clone|noquorum|attaching|deleting|restoring|tmp-fetch"
    r"|[a-z]+-not-byte-identical)_)?(.*?)(?:_try[0-9]+)?",
    re.DOTALL,
)
_ESSENTIALS = re.compile(
    r"format version: [0-9]+\n(create_time: .*\nsource replica: .*\n)(block_id: .*\n)?(?>\w+: .*\n)*+"
    r"((?:get|drop|detach)\n.+\n|attach\n.+\n.+\n|merge\n(?:.+\n)+?into\n.+\n|mutate\n.+\nto\n.+\n)"
)


@dataclass(frozen=True, slots=True)
class DecodedEntry:
    """An entry of a log or a queue; `problem` says why `entry` is None.

    `time` is the znode's creation in Unix seconds. The time in the text is in the writing server's time zone.
    """

    znode: str
    entry: LogEntry | None
    problem: str = ""
    time: float = 0

    @property
    def type(self) -> str:
        return self.entry.type.value if self.entry else ""

    @property
    def new_part(self) -> str:
        return str(self.entry.new_part) if self.entry and self.entry.new_part else ""

    @property
    def detail(self) -> str:
        """The fields that are specific to the type."""
        if self.entry is None:
            return self.problem
        match self.entry.type:
            case EntryType.MERGE_PARTS | EntryType.MUTATE_PART:
                return "from " + ", ".join(str(part) for part in self.entry.source_parts)
            case EntryType.GET_PART | EntryType.ATTACH_PART:
                return f"block {self.entry.block_id}" if self.entry.block_id else ""
            case EntryType.DROP_RANGE if self.entry.is_detach:
                return "detach"
            case EntryType.ALTER_METADATA:
                return f"alter version {self.entry.alter_version}"
        return _replacement(self.entry.replace_range) if self.entry.replace_range else ""


def _replacement(replaced: ReplaceRange) -> str:
    taken = ", ".join(f"{part.source} as {part.new}" for part in replaced.parts) or "no part"
    dropped = f", instead of {replaced.drop_range}" if replaced.drop_range.blocks_count > 1 else ""
    return f"from {replaced.from_database}.{replaced.from_table} {taken}{dropped}"


def decode_entry(name: str, data: bytes, stat: Stat) -> DecodedEntry:
    """An entry of a known type is decoded even if a newer release added fields, such as `apply_patches`."""
    text, time = data.decode(errors="backslashreplace"), stat.ctime / 1000
    try:
        return DecodedEntry(name, LogEntry.parse(text, znode_ctime_ms=stat.ctime), time=time)
    except ClickHouseError as error:
        with suppress(ClickHouseError):
            return DecodedEntry(name, LogEntry.parse(_simplified(text), znode_ctime_ms=stat.ctime), time=time)
        return DecodedEntry(name, None, str(error), time)


def decode_part(name: str) -> PartName | None:
    """The month syntax of tables without PARTITION BY, `20180105_20180131_0_2_1`, is read as `201801_0_2_1`."""
    return PartName.try_parse(name) or PartName.try_parse(_MONTH_RANGE.sub(r"\1", name))


def decode_detached(name: str) -> tuple[str, PartName | None]:
    """Return the reason and the part of a directory in detached/. The reason is "" if it has no prefix."""
    found = _DIRECTORY.fullmatch(name)
    assert found
    return found[1] or "", decode_part(found[2])


def _simplified(text: str) -> str:
    text = _MONTH_RANGE.sub(r"\1", text)
    found = _ESSENTIALS.match(text)
    return "".join(["format version: 3\n", *found.groups("block_id: \n")]) if found else text


def outermost(parts: Iterable[PartName]) -> PartSet:
    """Return the parts that no other one contains. Of two that intersect, the first stays."""
    found = PartSet()
    for part in parts:
        if not found.intersecting(part):
            found.add(part)
    return found
