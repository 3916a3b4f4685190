"""A replica's in-memory queue, rebuilt from its znodes with the code that our replicas run."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from clickhouse_sim.inspector.model.entries import DecodedEntry
from clickhouse_sim.inspector.model.table import Replica
from replica.api.errors import LogicalError
from replica.protocol.log_entry import MERGE_TYPES, EntryType, LogEntry
from replica.protocol.part_name import MAX_BLOCK_NUMBER, PartName
from replica.replication.scheduling.queue import ReplicationQueue
from replica.replication.scheduling.selection import Limits, postponement

_NO_LIMITS = Limits()


class RebuiltQueue:
    """Includes the log entries that the replica has yet to copy. Entries execute only if the server says so."""

    def __init__(self, replica: Replica, now: float) -> None:
        self._now = now
        self.queue = ReplicationQueue(replica.parts)
        self.entries = {each.znode: each for each in (*replica.queue, *replica.uncopied)}
        self.producers: dict[PartName, DecodedEntry] = {}
        self.alters: dict[int, DecodedEntry] = {}
        self.conflicts: dict[str, str] = {}
        for each in self.entries.values():
            self._insert(each, is_executing=bool((replica.reported(each) or {}).get("is_currently_executing")))

    def _insert(self, decoded: DecodedEntry, *, is_executing: bool) -> None:
        if decoded.entry is None:
            return
        entry = with_full_range(decoded.entry)
        for part in entry.virtual_parts:
            self.producers.setdefault(part, decoded)
        if entry.type is EntryType.ALTER_METADATA:
            self.alters.setdefault(entry.alter_version, decoded)
        try:
            queued = self.queue.insert(decoded.znode, entry)
        except LogicalError as error:
            self.conflicts[decoded.znode] = error.message
            return
        if is_executing:
            with suppress(LogicalError):  # two entries for one part
                self.queue.start(queued, self._now)

    def blocker(self, entry: DecodedEntry) -> DecodedEntry | None:
        """Return the entry because of which the selection rules postpone this one."""
        if entry.znode not in self.queue or self.queue[entry.znode].currently_executing:
            return None
        postponed = postponement(self.queue, self.queue[entry.znode], self._now, _NO_LIMITS)
        return self.entries[postponed.blocker] if postponed and postponed.blocker else None

    def merge_into(self, part: PartName) -> DecodedEntry | None:
        """Return the merge or mutation that makes the part."""
        entry = self.producers.get(part)
        return entry if entry and entry.type in MERGE_TYPES else None

    def dropper(self, part: PartName) -> DecodedEntry | None:
        """Return the entry that will drop the part."""
        dropped = self.queue.is_going_to_be_dropped(part)
        return self.entries.get((dropped and self.queue.dropper_of(dropped)) or "")

    def accounts_for(self, part: PartName) -> bool:
        """Whether the replica has the part, will get it, or will drop it."""
        return bool(self.queue.virtual_parts.containing(part) or self.queue.is_going_to_be_dropped(part))


def with_full_range(entry: LogEntry) -> LogEntry:
    """Old ClickHouse writes a range to drop without a mutation version, although it also drops mutated parts."""
    dropped = entry.drop_range
    if dropped is None or not dropped.is_fake_drop_range:
        return entry
    dropped = replace(dropped, mutation=max(dropped.mutation, MAX_BLOCK_NUMBER))
    if entry.replace_range:
        return replace(entry, replace_range=replace(entry.replace_range, drop_range=dropped))
    return replace(entry, new_part=dropped)
