"""Reads a replica's part of a picture from its memory, and reports its changes as events."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from itertools import islice
from typing import NamedTuple

from clickhouse_sim.simulation.frames.frame import Entry, Part, Pool, Rows
from clickhouse_sim.simulation.frames.znodes import SHOWN_ROWS, entry_row, log_row, text_of
from clickhouse_sim.simulation.world.events import Event, Kind, QueueEntry
from coordinator.core.tree import Tree
from replica.api.commands import Action
from replica.protocol.pool_kinds import PoolKind, pool_of
from replica.protocol.quoting import abbreviated
from replica.protocol.znodes import ReplicaZnodes
from replica.replication.scheduling.queue import QueuedEntry
from replica.replication.state.replicated import TableState
from replica.replication.state.stored_table import StoredTable
from replica.storage.parts.part_store import PartState, StoredPart
from replica.storage.telemetry.running_operations import RunningFetch, RunningMerge

_SHOWN_PARTS = 2 * SHOWN_ROWS
_PART_STATES = {PartState.PRE_ACTIVE: "committing", PartState.ACTIVE: "active"}


class _Progress(NamedTuple):
    is_running: bool = False
    reason: str = ""
    error: str = ""


class ReplicaWatcher:
    """Compares a table's state on one server with what it was after that server's previous callback."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._is_writable = False
        self._progress: dict[str, _Progress] = {}
        self._work: list[RunningFetch | RunningMerge] = []
        self._loaded: set[str] = set()  # the queue entries that have been in memory
        self._attempts: set[str] = set()  # their sentences

    def forget_attempts(self) -> None:
        """Let retries be steps again, because a fault has begun or ended."""
        self._attempts.clear()

    def events(self, table: StoredTable) -> Iterator[Event]:
        """Return what has happened since the last call."""
        if isinstance(table, TableState):
            yield from self._session_changes(table)
            yield from map(self._attempt, self._queue_changes(table))
        work: list[RunningFetch | RunningMerge] = [*table.running.fetches, *table.running.merges]
        if work != self._work:
            yield from (self._attempt(self._begun(running)) for running in work if running not in self._work)
            self._work = work

    def _attempt(self, event: Event) -> Event:
        """A retry that repeats an earlier attempt is not a step."""
        if event.text in self._attempts:
            event.is_step = False
        self._attempts.add(event.text)
        return event

    def _session_changes(self, table: TableState) -> Iterator[Event]:
        name = self._name
        if table.is_readonly and self._is_writable:
            self._is_writable = False
            yield Event(Kind.BECOMES_READONLY, name, f"{name} becomes read-only: {table.readonly_reason}.")
        elif not table.is_readonly and not self._is_writable:
            self._is_writable = True
            yield Event(Kind.BECOMES_WRITABLE, name, f"{name} is active: it has a session and accepts inserts.")

    def _queue_changes(self, table: TableState) -> Iterator[Event]:
        before, self._progress = self._progress, {}
        for queued in sorted(_shown_entries(table), key=lambda queued: not queued.currently_executing):
            name = queued.znode_name
            self._progress[name] = now = _progress_of(table, queued)
            if now != before.get(name, _Progress()) and not table.is_readonly:
                yield from self._entry_changes(table, queued, before.get(name, _Progress()), now)
        self._loaded.update(self._progress)

    def _entry_changes(
        self, table: TableState, queued: QueuedEntry, before: _Progress, now: _Progress
    ) -> Iterator[Event]:
        name, row = self._name, entry_row(queued.znode_name, queued.entry)
        entry = f"{row.name} ({row.type} {row.part}".rstrip() + ")"
        event = partial(Event, entries=(QueueEntry(table.znodes.queue_entry(row.name), row.type, row.part),))
        if now.is_running:
            part = queued.entry.new_part
            ending = f" in the {_pool_of(table, queued)} pool"
            if part and queued.entry.drop_range is None and (present := table.store.active_containing(part)):
                ending = f", and has nothing to do: it already has {present.name}"
            yield event(Kind.STARTS_ENTRY, name, f"{name} starts {entry}{ending}.")
        elif before.is_running and now.error and queued.last_exception_time >= queued.last_attempt_time:
            yield event(Kind.FAILS, name, f"{name} fails {entry}, and will retry: {now.error}")
        elif now.reason and not now.error:  # after an error, the reason is a backoff that keeps changing
            yield event(Kind.WAITS, name, f"{name} postpones {entry}: {now.reason}.")
        elif before.is_running:
            yield event(Kind.ENDS_ATTEMPT, name, f"{name} ends its attempt at {entry}.", is_step=False)

    def _begun(self, running: RunningFetch | RunningMerge) -> Event:
        name = self._name
        if isinstance(running, RunningFetch):
            return Event(Kind.FETCHES, name, f"{name} begins to fetch {running.part} from {running.replica.name}.")
        if running.is_mutation:
            return Event(Kind.MERGES, name, f"{name} mutates {running.sources[0].name} into {running.part}.")
        sources = "part" if len(running.sources) == 1 else f"{len(running.sources)} parts"
        return Event(Kind.MERGES, name, f"{name} merges its own {sources} into {running.part}.")

    def queue(self, tree: Tree, znodes: ReplicaZnodes, table: TableState | None) -> Rows[Entry]:
        """Return the entries in memory in the order of selection, and then those that are only znodes."""
        entries, total = [], 0
        if table is not None:
            entries, total = [_entry(table, queued) for queued in _shown_entries(table)], len(table.queue)
        if total <= SHOWN_ROWS:
            others = [name for name in tree.names(znodes.queue) if table is None or name not in table.queue]
            total += len(others)
            for name in sorted(others)[: SHOWN_ROWS - len(entries)]:
                row = log_row(name, text_of(tree, znodes.queue_entry(name)))
                state = "done" if name in self._loaded else "copied"
                if table is None or table.is_readonly:
                    state = "stored"
                entries.append(Entry(name, row.type, row.part, row.detail, state))
        return Rows(total, tuple(entries))


def _shown_entries(table: TableState) -> list[QueuedEntry]:
    """Return the head of the queue, and the running entries, which selection has moved to its tail."""
    entries = list(islice(table.queue, SHOWN_ROWS))
    if len(table.queue) > SHOWN_ROWS:
        entries += dict.fromkeys(queued for queued in table.queue.future_parts.values() if queued not in entries)
    return entries


def _progress_of(table: TableState, queued: QueuedEntry) -> _Progress:
    if queued.currently_executing:
        return _Progress(is_running=True)
    return _Progress(False, _why_waiting(table, queued), abbreviated(queued.last_exception, 300))


def _why_waiting(table: TableState, queued: QueuedEntry) -> str:
    if table.is_readonly:
        return "the table is read-only"
    if table.blockers.is_stopped(Action.REPLICATION_QUEUES):
        return "SYSTEM STOP REPLICATION QUEUES is in effect"
    # An entry keeps its last reason, also one from before its last attempt.
    if queued.postpone_reason and queued.last_postpone_time >= queued.last_attempt_time:
        # ClickHouse's text repeats the entry before it gives the cause.
        return queued.postpone_reason.rpartition("because ")[2].removesuffix(".")
    if queued.pause_left(table.now()) > 0:
        return "its last attempt had to give way, so it retries after a pause"
    pool = table.server.pools.of(queued.entry.type)
    if queued.num_tries and pool.running >= pool.capacity:
        return f"the {pool_of(queued.entry.type)} pool is full"
    return ""


def _entry(table: TableState, queued: QueuedEntry) -> Entry:
    row, progress = entry_row(queued.znode_name, queued.entry), _progress_of(table, queued)
    state = "running" if progress.is_running else "waiting"
    return Entry(row.name, row.type, row.part, row.detail, state, progress.reason, progress.error)


def _pool_of(table: TableState, queued: QueuedEntry) -> PoolKind | None:
    pools = table.server.pools.by_kind.items()
    return next((kind for kind, pool in pools if queued.slot is not None and queued.slot.pool is pool), None)


def read_pools(table: StoredTable) -> tuple[Pool, ...]:
    work: dict[PoolKind | None, list[str]] = {PoolKind.FETCH: [], PoolKind.MERGE: []}
    if isinstance(table, TableState):
        for queued in dict.fromkeys(table.queue.future_parts.values()):
            part = str(queued.actual_new_parts[-1]) if queued.actual_new_parts else queued.new_part_name
            work.get(_pool_of(table, queued), []).append(part)
    else:
        work[PoolKind.MERGE] = [str(merge.part) for merge in table.running.merges]
    pools = []
    for kind in (PoolKind.FETCH, PoolKind.MERGE):
        pool = table.server.pools.by_kind[kind]
        if pool.running > len(work[kind]):  # an entry keeps its slot until its znode is removed
            work[kind].append("finishing" if len(table.server.tables) == 1 else "other work")
        pools.append(Pool(str(kind), pool.running, pool.capacity, tuple(work[kind])))
    return tuple(pools)


def read_parts(table: StoredTable) -> Rows[Part]:
    """Return the active parts and those whose commit is not decided yet; of many, the last by name."""
    last = list(islice((part for part in reversed(table.store) if part.state in _PART_STATES), _SHOWN_PARTS))
    total = len(table.store.active) + sum(part.state is PartState.PRE_ACTIVE for part in last)
    return Rows(total, tuple(map(_part, reversed(last))))


def _part(part: StoredPart) -> Part:
    is_empty = part.state is PartState.ACTIVE and not part.rows
    return Part(str(part.name), "empty" if is_empty else _PART_STATES[part.state])


def read_registered_parts(tree: Tree, znodes: ReplicaZnodes) -> Rows[Part]:
    """Return what the coordinator knows of a replica whose table is not loaded."""
    names = tree.names(znodes.parts)
    return Rows(len(names), tuple(Part(name, "registered") for name in names[-_SHOWN_PARTS:]))


def read_virtual_parts(table: TableState) -> Rows[Part]:
    last = list(islice(reversed(table.queue.virtual_parts), _SHOWN_PARTS))
    shown = (Part(str(part), "present" if part in table.store.active else "expected") for part in reversed(last))
    return Rows(len(table.queue.virtual_parts), tuple(shown))
