"""The text of a mutation: a znode below `mutations`, or the file `mutation_N.txt` of a non-replicated table.

ClickHouse: ReplicatedMergeTreeMutationEntry.cpp, MergeTreeMutationEntry.cpp.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime

from replica.api.errors import CannotParseText
from replica.protocol.quoting import escape, unescape

ALL_PARTITIONS = ""
"""The key of a non-replicated table's only block number."""

_TIME = "%Y-%m-%d %H:%M:%S"
_HEAD = r"format version: 1\ncreate time: (?P<time>.*)\n"
_ZNODE = re.compile(
    _HEAD + r"source replica: (?P<replica>.*)\nblock numbers count: (?P<count>[0-9]{1,9})\n"
    r"(?P<numbers>(?>[0-9A-Za-z-]+\t[0-9]{1,18}\n)*+)commands: (?P<commands>.*)"
    r"(?:\nalter version: (?P<alter>-?[0-9]{1,10}))?"
)
_FILE = re.compile(_HEAD + r"commands: (?P<commands>.*)\n(?:alter version: (?P<alter>[0-9]{1,10})\n)?")


@dataclass(frozen=True, slots=True)
class MutationEntry:
    """`commands` is the SQL that follows `ALTER TABLE name`. `alter_version` is -1 unless the schema changed too.

    The commands apply to the parts whose data version is below their partition's number in `block_numbers`.
    """

    create_time: int
    commands: str
    block_numbers: Mapping[str, int]
    source_replica: str = ""
    alter_version: int = -1

    def to_znode(self) -> bytes:
        numbers = "".join(f"{partition}\t{number}\n" for partition, number in sorted(self.block_numbers.items()))
        return self._encoded(
            f"source replica: {self.source_replica}\nblock numbers count: {len(self.block_numbers)}\n{numbers}"
            f"commands: {escape(self.commands)}\nalter version: {self.alter_version}"
        )

    def to_file(self) -> bytes:
        alter = "" if self.alter_version == -1 else f"alter version: {self.alter_version}\n"
        return self._encoded(f"commands: {escape(self.commands)}\n{alter}")

    def _encoded(self, body: str) -> bytes:
        time = datetime.fromtimestamp(self.create_time, UTC).strftime(_TIME)
        return f"format version: 1\ncreate time: {time}\n{body}".encode("utf-8", "surrogateescape")

    @classmethod
    def from_znode(cls, path: str, data: bytes) -> MutationEntry:
        """Raises CannotParseText."""
        match, time, commands = _read(_ZNODE, path, data)
        numbers = {partition: int(number) for partition, number in map(str.split, match["numbers"].splitlines())}
        if len(numbers) != int(match["count"]):
            raise _unreadable(path)
        return cls(time, commands, numbers, match["replica"], int(match["alter"] or -1))

    @classmethod
    def from_file(cls, path: str, data: bytes, number: int) -> MutationEntry:
        """Raises CannotParseText."""
        match, time, commands = _read(_FILE, path, data)
        return cls(time, commands, {ALL_PARTITIONS: number}, alter_version=int(match["alter"] or -1))


def _read(pattern: re.Pattern[str], path: str, data: bytes) -> tuple[re.Match[str], int, str]:
    match = pattern.fullmatch(data.decode("utf-8", "surrogateescape"))
    if match is None:
        raise _unreadable(path)
    try:
        time = datetime.strptime(match["time"], _TIME).replace(tzinfo=UTC)
        return match, int(time.timestamp()), unescape(match["commands"])
    except (ValueError, CannotParseText):
        raise _unreadable(path) from None


def _unreadable(path: str) -> CannotParseText:
    return CannotParseText(f"{path} is not a mutation entry of format version 1: correct or remove it")
