"""Reconcile the parts on disk with those registered in the coordinator, when a table starts.

The disk and the znodes do not change atomically, so after a crash they can differ:

- A part that is on disk but not registered moves to `detached/`. It is not deleted, because it may be all that is
  left of an insert. If such parts have too many rows, the disk or the replica name may be wrong, so nothing is
  changed.
- An unregistered part that a queue entry drops is deleted: the crash came between the two steps of the drop.
- A part that is registered but not on disk is fetched again. That waits until the replica is active, because until
  then another server may be running under its name.

ClickHouse: StorageReplicatedMergeTree.cpp, `checkParts`.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Collection, Iterable

from coordinator.api import NoNode
from replica.api.errors import TooManyUnexpectedDataParts
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.replication.keeper.entry_znode import read_entry
from replica.replication.keeper.session import ServerSession
from replica.replication.operations.fetch_again import fetch_again
from replica.replication.state.replicated import TableState
from replica.storage.parts.part_store import StoredPart
from replica.storage.runtime.environment import Disk

FORCE_FILE = "flags/force_restore_data"

log = logging.getLogger(__name__)


async def check_up_parts(state: TableState, session: ServerSession, *, forced: bool = False) -> None:
    """Detach the parts that are not registered. Call it once, before the table becomes active.

    Raises TooManyUnexpectedDataParts, changing nothing, if they have more than `replicated_max_ratio_of_wrong_parts`
    of all rows. `forced` skips that check, and so does the replica's znode `flags/force_restore_data`, which is then
    deleted. After CoordinationError or OSError, the call can be repeated.
    """
    registered = await _registered(state, session)
    dropped = await _dropped_by_queue(state, session)
    unregistered = _unexpected(state, set(registered))
    half_dropped = [part for part in unregistered if any(each.contains(part.name) for each in dropped)]
    unexpected = [part for part in unregistered if part not in half_dropped]
    flag = state.znodes.force_restore_data
    is_flagged = await session.exists(flag) is not None
    if not (forced or is_flagged):
        _check_sanity(state, registered, unexpected)
    for part in unexpected:
        log.warning("%s: part %s is on the disk but not registered, detaching it", state.full_name, part.name)
        await state.store.detach(part, "ignored")
    for part in half_dropped:
        await state.store.delete(part)
    if is_flagged:
        await session.delete(flag)


async def take_force_flag(disk: Disk) -> bool:
    """Return whether an operator has created FORCE_FILE, and delete it, so that it forces only this start."""
    if not await disk.exists(FORCE_FILE):
        return False
    log.warning("skipping the limits on wrong parts (flag %s)", FORCE_FILE)
    await disk.remove(FORCE_FILE)
    return True


async def fetch_missing_parts(state: TableState, session: ServerSession) -> None:
    """Queue a fetch for each registered part that is not on disk, unless another part covers it.

    Call it under each new session, after the queue is loaded and before it runs. Raises CoordinationError and
    OSError.
    """
    registered = await _registered(state, session)
    missing = [
        name for name in registered if state.store.active_containing(name) is None and state.store.get(name) is None
    ]
    for name in PartSet(missing):
        await fetch_again(state, session, name, None)
    for name in registered:
        if state.store.active_containing(name) is not None and state.store.get(name) is None:
            # A covering part has its rows, but every registered part must be on disk.
            with contextlib.suppress(NoNode):
                await session.delete(state.znodes.part(str(name)))


async def _registered(state: TableState, session: ServerSession) -> list[PartName]:
    return [PartName.parse(name) for name in await session.children(state.znodes.parts)]


async def _dropped_by_queue(state: TableState, session: ServerSession) -> list[PartName]:
    """Return the ranges that the entries in this replica's queue drop."""
    znodes = state.znodes
    paths = [znodes.queue_entry(name) for name in await session.children(znodes.queue)]
    answers = zip(paths, await session.get_many(paths), strict=True)
    entries = [read_entry(path, *found, state.structure.settings) for path, found in answers if found is not None]
    return [entry.drop_range for entry in entries if entry.drop_range is not None]


def _unexpected(state: TableState, registered: Collection[PartName]) -> list[StoredPart]:
    """Return the unregistered parts on disk, except those that a registered active part covers."""

    def is_replaced(part: StoredPart) -> bool:
        covering = state.store.active_containing(part.name)
        return covering is not None and covering.name in registered

    return [part for part in state.store.parts() if part.name not in registered and not is_replaced(part)]


def _check_sanity(state: TableState, registered: list[PartName], unexpected: Iterable[StoredPart]) -> None:
    """Raise TooManyUnexpectedDataParts if these parts have too many rows that no registered part on disk has.

    The total counts every part on disk, also the outdated ones (`checkPartsImpl`).
    """
    here = PartSet(name for name in registered if state.store.get(name) is not None)
    suspicious = [part for part in unexpected if not _is_within(part.name, here)]
    rows, all_rows = sum(part.rows for part in suspicious), sum(part.rows for part in state.store.parts())
    ratio = state.structure.settings.replicated_max_ratio_of_wrong_parts
    if rows <= ratio * all_rows:
        return
    missing = [name for name in registered if state.store.active_containing(name) is None]
    raise TooManyUnexpectedDataParts(
        f"The local set of parts of table {state.full_name} doesn't look like the set of parts in ZooKeeper: {rows} "
        f"rows of {all_rows} total rows in filesystem are suspicious. There are {len(suspicious)} unexpected parts "
        f"with {rows} rows, {len(missing)} missing parts. This exceeds replicated_max_ratio_of_wrong_parts = "
        f"{ratio:g}: the disk or the replica name may be wrong. To start anyway and move those parts to detached/, "
        f"create the znode {state.znodes.force_restore_data}, or an empty file {FORCE_FILE} in the server's "
        "directory and restart it"
    )


def _is_within(name: PartName, parts: PartSet) -> bool:
    """Whether one of the parts covers this one, or smaller ones have all its blocks (`areAllBlockNumbersCovered`)."""
    if parts.containing(name) is not None:
        return True
    return sum(part.blocks_count for part in parts.covered_by(name)) == name.blocks_count
