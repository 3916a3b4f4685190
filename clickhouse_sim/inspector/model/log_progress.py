"""How far each replica is with each entry of the shared log.

A replica copies an entry's text into its queue in the multi that advances its log pointer, and removes the copy after
executing it. With the pointer at 6 and a copy of entry 4 in the queue, entry 4 is queued, 5 is done, and 6 is not
copied. Only the server knows whether a queued entry is running.
"""

from __future__ import annotations

from typing import NamedTuple

from clickhouse_sim.inspector.model.entries import DecodedEntry
from clickhouse_sim.inspector.model.table import Replica, Table
from replica.api.entry_state import EntryState
from replica.protocol.log_entry import PART_PRODUCING_TYPES, EntryType


class Progress(NamedTuple):
    state: EntryState
    reason: str = ""  # why a queued entry waits, if its server was queried


class LogProgress:
    """The progress of one replica."""

    def __init__(self, table: Table, replica: Replica) -> None:
        self._table = table
        self._replica = replica
        # The numbers of the queue are its own, so only the text identifies a copy.
        self._queue_by_text = {
            table.node(f"replicas/{replica.name}/queue/{queued.znode}").data: queued for queued in replica.queue
        }
        logged = {table.node(f"log/{name}").data for name in table.node("log").children}
        self._not_from_log = [queued for text, queued in self._queue_by_text.items() if text not in logged]
        self._is_queue_known = table.is_queue_known(replica)

    def of(self, logged: DecodedEntry) -> Progress:
        replica = self._replica
        text = self._table.node(f"log/{logged.znode}").data
        if text is not None and text in self._queue_by_text:
            return self._in_queue(self._queue_by_text[text])
        if replica.log_pointer is None:
            return Progress(EntryState.UNKNOWN)
        if logged.znode >= f"log-{replica.log_pointer:010}":
            return Progress(EntryState.NOT_COPIED)
        if fetch := self._fetch_instead_of(logged):
            return self._in_queue(fetch)
        if text is None or replica.is_lost or not self._is_queue_known:
            return Progress(EntryState.UNKNOWN)
        return Progress(EntryState.DONE)

    def _in_queue(self, queued: DecodedEntry) -> Progress:
        reported = self._replica.reported(queued)
        if reported is None:
            return Progress(EntryState.QUEUED)
        if reported["is_currently_executing"]:
            return Progress(EntryState.RUNNING)
        return Progress(EntryState.QUEUED, reported["last_exception"] or reported["postpone_reason"])

    def _fetch_instead_of(self, logged: DecodedEntry) -> DecodedEntry | None:
        """Return the queued fetch that will bring the entry's part, if the replica lacks it.

        A new or recovered replica skips the log: it takes the pointer of another, and queues fetches of its parts.
        """
        part = logged.entry.new_part if logged.entry else None
        if part is None or logged.type not in PART_PRODUCING_TYPES or self._replica.has(part):
            return None
        for queued in self._not_from_log:
            entry = queued.entry
            if entry and entry.type is EntryType.GET_PART and entry.new_part and entry.new_part.contains(part):
                return queued
        return None
