"""The deduplication log of a non-replicated table: its window of recent ids and their records on disk.

ClickHouse: MergeTreeDeduplicationLog.cpp. Each line of `deduplication_log_<number>.txt` is a tab-separated record: 1
(id added) or 2 (part dropped), the part name and the id. Replaying all files in order gives the last `window` ids. A
file is rotated at twice `window` records, and deleted once the newer files hold at least `window` records.

This module is pure. `replica.storage.parts.local_log_files` reads, validates and writes the files.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum

from replica.protocol.part_name import PartName

_FILE_NAME = re.compile(r"deduplication_log_([0-9]{1,18})\.txt", re.ASCII)
_RECORD = re.compile(r"([12])\t([^\t\n]+)\t([^\t\n]+)\n")


class Change(StrEnum):
    """What a record says of an id; the value is how its line begins."""

    ADDED = "1"
    DROPPED = "2"


@dataclass(frozen=True, slots=True)
class Record:
    """One line of a log."""

    change: Change
    part: PartName
    block_id: str

    def to_line(self) -> str:
        return f"{self.change}\t{self.part}\t{self.block_id}\n"


def records_of(text: str) -> Iterator[Record]:
    """The records of a file up to the first damage, such as a line that a crash has torn."""
    position = 0
    while match := _RECORD.match(text, position):
        change, part_name, block_id = match.groups()
        part = PartName.try_parse(part_name)
        if part is None:
            return
        yield Record(Change(change), part, block_id)
        position = match.end()


def file_name(number: int) -> str:
    return f"deduplication_log_{number}.txt"


def file_number(name: str) -> int | None:
    """The number of a log by its file's name; None for any other file."""
    match = _FILE_NAME.fullmatch(name)
    return None if match is None else int(match.group(1))


class KnownIds:
    """The most recent ids with their parts. The oldest is evicted when the window is full."""

    def __init__(self, most: int) -> None:
        self._most = most
        self._parts: dict[str, PartName] = {}

    def __iter__(self) -> Iterator[tuple[str, PartName]]:
        return iter(list(self._parts.items()))

    def part_of(self, block_id: str) -> PartName | None:
        return self._parts.get(block_id)

    def add(self, block_id: str, part: PartName) -> None:
        """An id that is known keeps its part and its place."""
        self._parts.setdefault(block_id, part)
        self._forget_oldest()

    def remove(self, block_id: str) -> None:
        self._parts.pop(block_id, None)

    def resize(self, most: int) -> None:
        self._most = most
        self._forget_oldest()

    def _forget_oldest(self) -> None:
        while len(self._parts) > self._most:
            del self._parts[next(iter(self._parts))]


@dataclass(frozen=True, slots=True)
class Unsaved:
    """Lines to append to a file or, with `anew`, to replace its content."""

    text: str
    anew: bool


@dataclass(slots=True)
class _File:
    """A file's lines, and how many of them the disk has: None where it may have something else, or has no file."""

    lines: list[str]
    on_disk: int | None = None

    @property
    def unsaved(self) -> Unsaved | None:
        if self.on_disk == len(self.lines):
            return None
        return Unsaved("".join(self.lines[self.on_disk or 0 :]), anew=self.on_disk is None)


class LocalLog:
    """The log of one table with `non_replicated_deduplication_window` = `window`.

    `files` are the texts of those that its disk has, by number. With a window of 0 nothing is known and nothing
    written; what the disk has stays.
    """

    def __init__(self, window: int, files: Mapping[int, str]) -> None:
        self._window = window
        self._known = KnownIds(window)
        self._counts = {number: self._replay(files[number]) for number in sorted(files)}
        self._current = max(files, default=0)
        # The file that grows, and those before it that are not saved yet.
        self._open = {number: _read(text) for number, text in files.items() if number == self._current}
        self.outdated: tuple[int, ...] = ()
        if window:
            self._rotate_if_due()

    @property
    def window(self) -> int:
        return self._window

    def known(self, block_ids: Iterable[str]) -> dict[str, PartName]:
        """Those of the ids that are known, each with the part that its block became."""
        parts = ((block_id, self._known.part_of(block_id)) for block_id in block_ids)
        return {block_id: part for block_id, part in parts if part is not None}

    def partition_ids(self) -> list[str]:
        """The partitions that have an id, in order."""
        return sorted({part.partition_id for _, part in self._known})

    def last_block_number(self) -> int:
        """The highest that a part of a known id has, 0 if none is known."""
        return max((part.max_block for _, part in self._known), default=0)

    def add(self, part: PartName, block_ids: Iterable[str]) -> None:
        """A part has come, and these are its ids."""
        if self._window:
            for block_id in block_ids:
                self._known.add(block_id, part)
                self._write(Record(Change.ADDED, part, block_id))

    def drop(self, dropped: PartName) -> None:
        """A part or a range has gone: the blocks that went with it may come again."""
        for block_id, part in self._known:
            if dropped.contains(part):
                self._known.remove(block_id)
                self._write(Record(Change.DROPPED, part, block_id))

    def resize(self, window: int) -> None:
        """Change the size of the window."""
        self._window = window
        self._known.resize(window)
        self._rotate_if_due()

    # --- files -----------------------------------------------------------------------------------------------

    def begin_saving(self) -> dict[int, Unsaved]:
        """What is to be written, file by file in order of their numbers.

        Until it is `saved`, the state of its files is unknown, so the next attempt rewrites them.
        """
        found = {number: file.unsaved for number, file in sorted(self._open.items())} if self._window else {}
        unsaved = {number: each for number, each in found.items() if each is not None}
        for number in unsaved:
            self._open[number].on_disk = None
        return unsaved

    def saved(self) -> None:
        """What saving has begun with is on the disk, and what was `outdated` is not."""
        self.outdated = ()
        if self._window:
            for file in self._open.values():
                file.on_disk = len(file.lines)
            self._open = {number: file for number, file in self._open.items() if number == self._current}

    def _replay(self, text: str) -> int:
        """Apply the records of a file and return their number. Without a window they are not read."""
        if not self._window:
            return 0
        count = 0
        for record in records_of(text):
            count += 1
            if record.change is Change.ADDED:
                self._known.add(record.block_id, record.part)
            else:
                self._known.remove(record.block_id)
        return count

    def _write(self, record: Record) -> None:
        self._open[self._current].lines.append(record.to_line())
        self._counts[self._current] += 1
        self._rotate_if_due()

    def _rotate_if_due(self) -> None:
        if self._counts and self._counts[self._current] < 2 * self._window:
            return
        if self._window:
            self._current += 1
            self._open[self._current] = _File([])
            self._counts[self._current] = 0
        self._leave_outdated()

    def _leave_outdated(self) -> None:
        """Of the files, from the newest back, those go whose ids the later records have pushed out of the window."""
        later = 0
        for number in sorted(self._counts, reverse=True):
            if later >= self._window and number != self._current:
                going = [each for each in sorted(self._counts) if each <= number]
                self.outdated += tuple(going)
                for each in going:
                    del self._counts[each]
                    self._open.pop(each, None)
                return
            later += self._counts[number]


def _read(text: str) -> _File:
    lines = [record.to_line() for record in records_of(text)]
    return _File(lines, len(lines) if "".join(lines) == text else None)
