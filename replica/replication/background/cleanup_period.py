"""Adapt the time between two cleanups to the table's insert rate, so that an idle table sends few requests.

ClickHouse: ReplicatedMergeTreeCleanupThread.cpp, `run`, `iterate`.
"""

from __future__ import annotations

from dataclasses import dataclass

from replica.definition.metadata.settings import MergeTreeSettings

_ENTRIES_PER_BLOCK = 1.3  # a merge of four or five parts is one more log entry and one more part


@dataclass(frozen=True, slots=True)
class Cleaned:
    """The numbers of parts, log entries and block ids that one cleanup removed."""

    parts: int = 0
    log_entries: int = 0
    deduplication_ids: int = 0

    @property
    def points(self) -> float:
        """Estimate how many inserted blocks were cleaned up. Each leaves an id, a log entry and a part."""
        return (self.deduplication_ids / 2 + (self.log_entries + self.parts) / _ENTRIES_PER_BLOCK) / 3


class CleanupPeriod:
    """Chooses the time until a table's next cleanup: the less the last one removed, the longer.

    The first cleanup is ignored, because it removes what had accumulated before the start. ClickHouse:
    ReplicatedMergeTreeCleanupThread.cpp, `run`.
    """

    def __init__(self, settings: MergeTreeSettings) -> None:
        self.settings = settings
        self._seconds: float = settings.cleanup_delay_period
        self._is_first = True

    def after(self, cleaned: Cleaned, random_seconds: float) -> float:
        """Return the seconds until the next cleanup, which should then find about the preferred number of points."""
        settings = self.settings
        preferred = settings.cleanup_thread_preferred_points_per_iteration
        if preferred and not self._is_first:
            longest = settings.max_cleanup_delay_period
            wished = self._seconds * preferred / cleaned.points if cleaned.points else longest
            self._seconds = min(max(wished, settings.cleanup_delay_period), longest)
        self._is_first = False
        self._seconds += random_seconds
        return self._seconds
