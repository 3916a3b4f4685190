"""Delete outdated parts, copied log entries and expired block ids.

Each insert and merge leaves some of them behind, so the disk and the coordinator would grow without limit. The same
task removes finished mutations and drops empty parts.

ClickHouse: ReplicatedMergeTreeCleanupThread.cpp, `iterate`; StorageReplicatedMergeTree.cpp,
`clearOldPartsAndRemoveFromZK`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from dataclasses import dataclass

from coordinator.api import CoordinationError, Delete, MultiFailed, NoNode, SessionLost
from replica.api.commands import Action
from replica.api.errors import ClickHouseError, LogicalError
from replica.definition.metadata.settings import MergeTreeSettings
from replica.replication.background.deduplication_window import DeduplicationWindows
from replica.replication.background.empty_parts import drop_empty_parts
from replica.replication.background.log_trimming import trim_log
from replica.replication.keeper.session import ServerSession
from replica.replication.mutations.removal import remove_old_mutations
from replica.replication.state.replicated import TableState
from replica.storage.parts.part_store import StoredPart
from replica.storage.runtime.environment import drawn_factor

log = logging.getLogger(__name__)

_ENTRIES_PER_BLOCK = 1.3  # a merge of four or five parts is one more log entry and one more part


async def clean_up(state: TableState, session: ServerSession) -> None:
    """Clean up now, periodically, and after a range is dropped, until the session is lost.

    A change of settings restarts the period.
    """
    period = CleanupPeriod(state.structure.settings)
    windows = DeduplicationWindows(state, session)
    while True:
        await state.blockers.wait_until_going(Action.CLEANUP)
        state.cleanup_wanted.clear()
        state.cleanups_until_empty = {key: left - 1 for key, left in state.cleanups_until_empty.items() if left > 1}
        settings = state.structure.settings
        if period.settings is not settings:
            period = CleanupPeriod(settings)
        try:
            cleaned = Cleaned(
                parts=await remove_old_parts(state, session),
                log_entries=await trim_log(state, session),
                deduplication_ids=await windows.forget_outside(),
            )
            await remove_old_mutations(state, session)
            await drop_empty_parts(state)
        except SessionLost:
            return
        except LogicalError:
            raise
        except (ClickHouseError, CoordinationError, OSError) as problem:
            log.warning("%s: cannot clean up: %s", state.full_name, problem)
            cleaned = Cleaned()
        spread = drawn_factor(state.environment.chance, "cleanup delay", 0, settings.cleanup_delay_period_random_add)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(period.after(cleaned, spread)):
                await state.cleanup_wanted.wait()


async def remove_old_parts(state: TableState, session: ServerSession) -> int:
    """Unregister and delete the parts that have been outdated for `old_parts_lifetime`. Return their number."""
    old = state.store.outdated_before(state.now() - state.structure.settings.old_parts_lifetime)
    for part in old:
        await _unregister(state, session, part)
        await state.delete(part)
    await _remove_half_moved_parts(state, session)
    return len(old)


async def _remove_half_moved_parts(state: TableState, session: ServerSession) -> None:
    """Remove the source parts of a MOVE PARTITION that ended between its commits: no entry will drop them."""
    queue = state.queue
    left = [
        part
        for part in state.store.parts()
        if part.dropped
        and queue.is_going_to_be_dropped(part.name) is None
        and not any(intent.contains(part.name) for intent in queue.drop_replace_intents)
    ]
    for part in left:
        await _unregister(state, session, part)
    for part in left:
        await state.delete_dropped(part.name)


async def _unregister(state: TableState, session: ServerSession, part: StoredPart) -> None:
    # The znode goes first: a part that is registered must be on the disk.
    try:
        await session.multi_checked([Delete(state.znodes.part(str(part.name)))])
    except MultiFailed as failure:
        if not isinstance(failure.error, NoNode):
            raise failure.error from failure


# --- the time between cleanups -------------------------------------------------------------------------------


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

    An idle table thus sends few requests. The first cleanup is ignored, because it removes what had accumulated
    before the start. ClickHouse: ReplicatedMergeTreeCleanupThread.cpp, `run`.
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
