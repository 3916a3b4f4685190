"""Tracks evictions of one generation of deduplication ids.

Each eviction allows the block to be stored once more. No id may be evicted inside its window.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass

from coordinator.core.processor import Transaction
from coordinator.core.tree import NodeCreated, NodeDeleted
from replica.dedup.hashes import HashKind
from replica.definition.metadata.settings import MergeTreeSettings
from replica.protocol.znodes import TableZnodes
from replica.replication.background.deduplication_window import window_of

# As long as a session lives without an answer.
_LONGEST_REQUEST_MS = 30_000


@dataclass(frozen=True, slots=True)
class _Seen:
    """An id that was created at `time_ms` for the rows of `part`. It `is_recreated` if it had existed before."""

    name: str
    part: str
    time_ms: int
    is_recreated: bool

    @property
    def order(self) -> tuple[int, str]:
        return self.time_ms, self.name


class DeduplicationLedger:
    """Tracks each id: how often it was evicted (`forgotten`), and which were evicted `too_early`, with their
    parts."""

    def __init__(self, table: TableZnodes, settings: MergeTreeSettings, kind: HashKind = HashKind.UNIFIED) -> None:
        self.kind = kind
        self._directory = table.deduplication_directory(kind)
        self._size, self._seconds = window_of(kind, settings)
        self._failed_parts = table.quorum_failed_parts
        self._seen: dict[str, _Seen] = {}
        self._names: set[str] = set()
        self._without_rows: set[_Seen] = set()
        self._is_paused = False
        self.forgotten: Counter[str] = Counter()
        self.too_early: list[tuple[str, str]] = []

    def follow(self, transaction: Transaction) -> None:
        """Note what a transaction has made and removed."""
        if self._is_paused:
            return
        given_up: set[str] = set()
        gone: list[_Seen] = []
        for change in transaction.changes:
            directory, _, name = getattr(change, "path", "").rpartition("/")
            if directory == self._directory and isinstance(change, NodeCreated):
                self._seen[name] = _Seen(
                    name, (change.data or b"").decode(), transaction.time_ms, name in self._names
                )
                self._names.add(name)
            elif directory == self._directory and isinstance(change, NodeDeleted):
                gone.append(self._seen.pop(name))
            elif directory == self._failed_parts and isinstance(change, NodeCreated):
                given_up.add(name)
        if given_up:
            self._without_rows.update(each for each in (*gone, *self._seen.values()) if each.part in given_up)
        for each in gone:
            if each not in self._without_rows:  # it failed its quorum, so its rows are nowhere
                self._forget(each, transaction.time_ms)

    def _forget(self, gone: _Seen, now_ms: int) -> None:
        # Requests can be late, so cleanup may mistake a recreated id for the one that it read.
        just_recreated = gone.is_recreated and now_ms - gone.time_ms <= _LONGEST_REQUEST_MS
        if self._holds(gone, [*self._seen.values(), gone]) and not just_recreated:
            self.too_early.append((gone.name, gone.part))
        self.forgotten[gone.name] += 1

    def pause(self) -> None:
        """All znodes of the table are going to be removed: of the ids that were there, none counts as forgotten."""
        self._is_paused = True
        self._seen = {}

    def parts(self) -> dict[str, str]:
        """The part that each id points to which is there."""
        return {name: each.part for name, each in sorted(self._seen.items())}

    def reset(self) -> None:
        """Undo `pause`, for a table that is created again."""
        self._is_paused = False

    @property
    def made_again(self) -> int:
        """Return how often an evicted id was created again, which means that its block was stored again."""
        return sum(times - (name not in self._seen) for name, times in self.forgotten.items())

    @property
    def left_window(self) -> int:
        """Return how often an id was evicted after it had left the window."""
        return self.forgotten.total() - len(self.too_early)

    def outside(self) -> list[str]:
        """The ids that are there although the window does not hold them: the next cleanup is to forget them."""
        everything = list(self._seen.values())
        return sorted(each.name for each in everything if not self._holds(each, everything))

    def _holds(self, each: _Seen, others: Iterable[_Seen]) -> bool:
        """Whether the window that has these other ids holds this one."""
        newer = {other.name for other in others if other.order > each.order}
        newest = max(other.time_ms for other in others)
        return len(newer) < self._size and newest - each.time_ms <= 1000 * self._seconds
