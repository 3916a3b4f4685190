"""Count the work that each replica has yet to do, from znodes, so that it is known for stopped replicas too.

Entries are counted by their names and are not read. A snapshot reads each of them, which takes twice as long with a
thousand entries.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from clickhouse_sim.inspector.pending_quorums import PendingQuorum, pending_quorums
from clickhouse_sim.inspector.sources.discovery import search
from clickhouse_sim.inspector.sources.readers import Reader, concurrently
from clickhouse_sim.inspector.znodes import children
from replica.protocol.quoting import string_literal
from replica.protocol.znodes import TableZnodes, sequence_number

_MANY_ENTRIES = 100
_TABLES_AT_ONCE = 16


@dataclass(frozen=True, slots=True)
class Backlog:
    """The work of one replica of one table."""

    table_path: str
    replica: str
    queued: int  # entries in its queue
    uncopied: int  # log entries from its log pointer on
    holds_back_log: bool  # it is offline but not yet marked as lost, so the entries that it needs are not trimmed

    @property
    def lag(self) -> int:
        return self.queued + self.uncopied


@dataclass(frozen=True, slots=True)
class PendingWork:
    backlogs: list[Backlog]
    quorums: list[PendingQuorum]


async def pending_work(reader: Reader) -> PendingWork:
    """Read the backlogs and the pending quorum inserts of all tables. Raises CoordinationError."""

    async def of_table(path: str) -> PendingWork:
        table = TableZnodes(path)
        backlogs = [await _backlog(reader, table, name) for name in await children(reader, table.replicas)]
        return PendingWork(backlogs, await pending_quorums(reader, path))

    tables = await concurrently(of_table, (await search(reader)).tables, _TABLES_AT_ONCE)
    return PendingWork(
        [backlog for table in tables for backlog in table.backlogs],
        [quorum for table in tables for quorum in table.quorums],
    )


async def _backlog(reader: Reader, table: TableZnodes, name: str) -> Backlog:
    replica = table.replica(name)
    queue = await children(reader, replica.queue)
    pointer, is_active, is_lost = await reader.get_many([replica.log_pointer, replica.is_active, replica.is_lost])
    first_uncopied = int(pointer[0] or b"0") if pointer is not None else 0
    uncopied = sum(sequence_number(entry) >= first_uncopied for entry in await children(reader, table.log))
    holds_back_log = is_active is None and is_lost is not None and is_lost[0] != b"1"
    return Backlog(table.root, name, len(queue), uncopied, holds_back_log)


def backlog_notes(backlogs: Sequence[Backlog]) -> list[str]:
    """Warn of long logs and queues. Each entry is a znode, which the coordinator keeps in memory."""
    notes = [
        f"{each.replica} is offline, and the log of {each.table_path} retains {each.uncopied} entries for it: start "
        f"it, or run SYSTEM DROP REPLICA {string_literal(each.replica)} FROM TABLE on another replica."
        for each in backlogs
        if each.holds_back_log and each.uncopied >= _MANY_ENTRIES
    ]
    notes += [
        f"{each.replica} has {each.queued} entries in its queue of {each.table_path}: see chsim queue for details."
        for each in backlogs
        if each.queued >= _MANY_ENTRIES
    ]
    return notes
