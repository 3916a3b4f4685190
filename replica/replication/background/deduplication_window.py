"""Evict the block ids that lie outside the deduplication window, by their number or by their age.

Each inserted block leaves its id as a znode, so that a retry is recognized. The window bounds how many znodes that
takes, and thus how late a retry may come. It is enforced only during cleanup; until then, surplus ids still
deduplicate. Each generation of ids has its own directory. All are cleaned, because other replicas or an older
ClickHouse may have written there.

ClickHouse: ReplicatedMergeTreeCleanupThread.cpp, `clearOldBlocks`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable
from dataclasses import dataclass

from coordinator.api import BadVersion, NoNode, RequestRefused
from replica.dedup.hashes import HashKind
from replica.definition.metadata.settings import MergeTreeSettings
from replica.replication.keeper.session import ServerSession
from replica.replication.state.replicated import TableState

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class DeduplicationId:
    """A block id in the coordinator: `created` is the ctime of its znode in milliseconds."""

    name: str
    created: int
    version: int


def outside_window(ids: Iterable[DeduplicationId], size: int, seconds: int) -> list[DeduplicationId]:
    """Return the ids to evict, newest first: all but the `size` newest, and those older than `seconds`.

    Ages are measured from the newest id, so no id expires by age while there are no inserts.
    """
    newest_first = sorted(ids, key=lambda each: (each.created, each.name), reverse=True)
    oldest = newest_first[0].created - 1000 * seconds if newest_first else 0
    return [each for position, each in enumerate(newest_first) if position >= size or each.created < oldest]


def window_of(kind: HashKind, settings: MergeTreeSettings) -> tuple[int, int]:
    """Return how many ids of a generation are kept, and for how many seconds."""
    if kind is HashKind.ASYNC:
        return (
            settings.replicated_deduplication_window_for_async_inserts,
            settings.replicated_deduplication_window_seconds_for_async_inserts,
        )
    return settings.replicated_deduplication_window, settings.replicated_deduplication_window_seconds


class DeduplicationWindows:
    """Enforces the windows of one table, which has one for each generation of ids."""

    def __init__(self, state: TableState, session: ServerSession) -> None:
        self._windows = [DeduplicationWindow(state, session, kind) for kind in HashKind]

    async def forget_outside(self) -> int:
        """Evict the ids outside the windows, and return their number. Raises CoordinationError if a read fails."""
        return sum([await window.forget_outside() for window in self._windows])


class DeduplicationWindow:
    """Enforces the window of one directory. It caches the ids' creation times, so a cleanup reads only new ones."""

    def __init__(self, state: TableState, session: ServerSession, kind: HashKind = HashKind.UNIFIED) -> None:
        self._state = state
        self._session = session
        self._kind = kind
        self._directory = state.znodes.table.deduplication_directory(kind)
        self._known: dict[str, DeduplicationId] = {}

    async def forget_outside(self) -> int:
        """Evict the ids outside the window, and return their number. Raises CoordinationError if a read fails."""
        await self._look()
        if outside := self._outside():
            # Read them again, up to date: an id may have been removed and created again.
            await self._session.sync(self._directory)
            await self._ask_about([each.name for each in outside])
        return sum(await asyncio.gather(*(self._forget(each) for each in self._outside())))

    def _outside(self) -> list[DeduplicationId]:
        return outside_window(self._known.values(), *window_of(self._kind, self._state.structure.settings))

    async def _look(self) -> None:
        """Refresh the cached ids. Only new names are read, because an id is rarely deleted and created again."""
        names = await self._session.children(self._directory)
        self._known = {name: self._known[name] for name in names if name in self._known}
        await self._ask_about([name for name in names if name not in self._known])

    async def _ask_about(self, names: list[str]) -> None:
        found = await self._session.get_many([f"{self._directory}/{name}" for name in names]) if names else []
        for name, answer in zip(names, found, strict=True):
            if answer is None:
                self._known.pop(name, None)
            else:
                self._known[name] = DeduplicationId(name, answer[1].ctime, answer[1].version)

    async def _forget(self, each: DeduplicationId) -> bool:
        try:
            await self._session.delete(f"{self._directory}/{each.name}", each.version)
        except (NoNode, BadVersion):
            del self._known[each.name]  # another replica deleted or changed it; the next run reads it again
            return False
        except RequestRefused as problem:
            log.warning("%s: cannot evict a deduplication id: %s", self._state.full_name, problem)
            return False
        del self._known[each.name]
        return True
