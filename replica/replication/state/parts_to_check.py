"""The queue of parts that may be missing or broken, with the time to check each.

ClickHouse: ReplicatedMergeTreePartCheckThread.cpp, `enqueuePart`. Kept in memory only: the next failure enqueues the
part again.
"""

from __future__ import annotations

import asyncio

from replica.protocol.part_name import PartName

# MAX_AGE_OF_LOCAL_PART_THAT_WASNT_ADDED_TO_ZOOKEEPER: for this long, an unregistered part may still be committed.
YOUNG_PART_SECONDS = 300.0


class PartsToCheck:
    """Unique names in order of arrival. Times are monotonic seconds.

    `uncertain` are those of inserts whose commit has an unknown outcome.
    """

    def __init__(self) -> None:
        self._due: dict[PartName, float] = {}
        self.uncertain: set[PartName] = set()
        self._changed = asyncio.Event()
        self._settled = asyncio.Event()

    def __len__(self) -> int:
        return len(self._due)

    def __contains__(self, name: object) -> bool:
        return name in self._due

    def add(self, name: PartName, due: float) -> None:
        """Schedule a check of the part, unless one is scheduled."""
        if name not in self._due:
            self._due[name] = due
            self._changed.set()

    def add_uncertain(self, name: PartName, due: float) -> None:
        self.uncertain.add(name)
        self.put_off(name, due)

    async def hasten_uncertain(self, now: float) -> None:
        """Make the checks of the uncertain parts due, and wait until they are done."""
        names = sorted(self.uncertain)
        for name in names:
            self.put_off(name, now)
        while self.uncertain.intersection(names):
            self._settled.clear()
            await self._settled.wait()

    def put_off(self, name: PartName, due: float) -> None:
        """Look again later, after the others."""
        self._due.pop(name, None)
        self.add(name, due)

    def settle(self, name: PartName) -> None:
        """The part needs no look any more."""
        self._due.pop(name, None)
        self.uncertain.discard(name)
        self._settled.set()

    def due(self, now: float) -> PartName | None:
        """The first one whose time has come."""
        return next((name for name, due in self._due.items() if due <= now), None)

    async def wait(self, now: float) -> None:
        """Wait until one more is there, or the time of one has come."""
        self._changed.clear()
        seconds = min((due - now for due in self._due.values()), default=None)
        try:
            async with asyncio.timeout(None if seconds is None else max(0.0, seconds)):
                await self._changed.wait()
        except TimeoutError:
            pass
