"""The output of `chsim log`: one record for each entry, and for people a column for each replica."""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from clickhouse_sim.cli.output.lines import WIDTH, aligned, table_heading
from clickhouse_sim.cli.output.listing import Branch, Listing
from clickhouse_sim.inspector.model.entries import DecodedEntry
from clickhouse_sim.inspector.model.log_progress import Progress
from replica.api.entry_state import EntryState
from replica.protocol.pool_kinds import pool_of

_COLUMNS = ("table", "entry", "create_time", "source_replica", "type", "new_part", "detail", "replicas")
_WATCHED_UNFINISHED = 5
_WATCHED_NEWEST = 10
_MOST_ORDER_NOTES = 3
_SHORTEST_DETAIL = 16


@dataclass(frozen=True, slots=True)
class LoggedEntry:
    decoded: DecodedEntry
    progress: Mapping[str, Progress]  # by replica

    @property
    def source_replica(self) -> str:
        return self.decoded.entry.source_replica if self.decoded.entry else ""

    @property
    def states(self) -> dict[str, str]:
        return {replica: progress.state.value for replica, progress in self.progress.items()}

    @property
    def is_done_everywhere(self) -> bool:
        return all(progress.state is EntryState.DONE for progress in self.progress.values())


@dataclass(frozen=True, slots=True)
class TableLog:
    table: str
    path: str
    replicas: Sequence[str]
    entries: Sequence[LoggedEntry]


def listing_of_logs(logs: Sequence[TableLog], notes: Sequence[str], when_empty: str, *, is_watched: bool) -> Listing:
    order_notes = []
    for log in logs:
        prefix = f"{log.table}: " if len(logs) > 1 else ""
        order_notes += [prefix + note for replica in log.replicas if (note := _order_note(log, replica))]
    shown = [log for log in logs if log.entries]
    if is_watched:  # the screen may have room for only the first
        shown.sort(key=lambda log: log.entries[-1].decoded.time, reverse=True)
    return Listing(
        _COLUMNS,
        [_row(log.path, entry) for log in logs for entry in log.entries],
        key=("table", "entry"),
        tree=[branch for log in shown for branch in _branches(log, is_watched)],
        notes=[*order_notes[:_MOST_ORDER_NOTES], *notes],
        when_empty=when_empty,
        unwatched=("replicas",),
    )


def _row(path: str, logged: LoggedEntry) -> tuple[Any, ...]:
    entry = logged.decoded
    created = datetime.fromtimestamp(entry.entry.create_time, UTC).replace(tzinfo=None) if entry.entry else None
    return (
        path,
        entry.znode,
        created,
        logged.source_replica,
        entry.type,
        entry.new_part,
        entry.detail,
        logged.states,
    )


def _order_note(log: TableLog, replica: str) -> str:
    """Describe the first entry that the replica has finished before an earlier one, or return ""."""
    pending = None
    for entry in log.entries:
        state = entry.progress[replica].state
        if pending is None and state in (EntryState.QUEUED, EntryState.RUNNING):
            pending = entry
        elif pending is not None and state is EntryState.DONE:
            earlier = pending.progress[replica]
            order = f"{replica} finished {_with_pool(entry)} before {_with_pool(pending)}, which is {earlier.state}"
            return f"{order}: {earlier.reason}" if earlier.reason else f"{order}."
    return ""


def _with_pool(logged: LoggedEntry) -> str:
    entry = logged.decoded
    return f"{entry.znode} ({pool_of(entry.type)} pool)" if entry.type else entry.znode


# --- for people ----------------------------------------------------------------------------------------------


def _branches(log: TableLog, is_watched: bool) -> Iterator[Branch]:
    entries = _oldest_unfinished_and_newest(log.entries) if is_watched else log.entries
    heading = table_heading(log.table, log.path)
    if len(entries) < len(log.entries):
        heading += f": {len(entries)} of {len(log.entries):,} entries"
    yield Branch(0, heading, wraps=True)

    rows = [[*_cells(entry), *entry.states.values()] for entry in entries]
    header, *lines = aligned([["entry", "type", "new_part", "source", *log.replicas], *rows])
    # A line that the terminal cut off would hide the last replicas.
    room = min(WIDTH, shutil.get_terminal_size((WIDTH, 0)).columns) - len(f"  {header}")
    if room >= 0:
        has_details = room >= _SHORTEST_DETAIL
        yield Branch(1, header, "detail" if has_details else "")
        for entry, line in zip(entries, lines, strict=True):
            yield Branch(1, line, entry.decoded.detail if has_details else "")
        return
    # Real replicas often have host names, which are too long for a column each.
    for entry, line in zip(entries, aligned([_cells(entry) for entry in entries]), strict=True):
        yield Branch(1, line, entry.decoded.detail)
        yield Branch(2, _states_in_words(entry), wraps=True)


def _oldest_unfinished_and_newest(entries: Sequence[LoggedEntry]) -> list[LoggedEntry]:
    unfinished = [entry for entry in entries[:-_WATCHED_NEWEST] if not entry.is_done_everywhere]
    return [*unfinished[:_WATCHED_UNFINISHED], *entries[-_WATCHED_NEWEST:]]


def _cells(entry: LoggedEntry) -> list[str]:
    return [entry.decoded.znode, entry.decoded.type, entry.decoded.new_part, entry.source_replica]


def _states_in_words(entry: LoggedEntry) -> str:
    replicas_by_state: dict[str, list[str]] = {}
    for replica, state in entry.states.items():
        replicas_by_state.setdefault(state, []).append(replica)
    if len(replicas_by_state) == 1:
        return f"{next(iter(replicas_by_state))} on all replicas"
    return "; ".join(f"{state} on {', '.join(replicas)}" for state, replicas in replicas_by_state.items())
