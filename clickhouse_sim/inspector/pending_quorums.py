"""Read pending quorum inserts from znodes: the part, the start time, and why each replica lacks the part."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime

from clickhouse_sim.inspector import znodes
from clickhouse_sim.inspector.model.entries import DecodedEntry
from clickhouse_sim.inspector.sources.readers import Reader
from coordinator.api import NoNode
from replica.api.errors import CannotParseText
from replica.protocol.part_name import PartName
from replica.protocol.znodes import ReplicaZnodes, TableZnodes, sequence_number
from replica.replication.quorum.status import QuorumStatus

NOTHING_MORE: Mapping[tuple[str, str], str] = {}


@dataclass(frozen=True, slots=True)
class Lacking:
    """A replica that has not got the part: the entry of its queue that will bring it, if any, and why not yet."""

    replica: str
    why: str
    queue_entry: str = ""


@dataclass(frozen=True, slots=True)
class PendingQuorum:
    """A part that `required` replicas must have before its insert has succeeded.

    `having` and `lacking` are told by the znodes of parts, not by the status. `sequential`: no other insert with such
    a quorum is taken meanwhile.
    """

    table_path: str
    part: PartName
    required: int
    since_ms: int
    sequential: bool
    having: tuple[str, ...]
    lacking: tuple[Lacking, ...]

    def sentence(self, reasons: Mapping[tuple[str, str], str] = NOTHING_MORE) -> str:
        """All of it for people. `reasons`, by replica and queue entry, are what replicas say of their entries."""
        since = datetime.fromtimestamp(self.since_ms // 1000, UTC)
        told = [
            f"{self.table_path}: an insert has waited for its quorum since {since:%Y-%m-%d %H:%M:%S} UTC: part "
            f"{self.part} must be on {self.required} of {len(self.having) + len(self.lacking)} replicas.",
            f"Present on: {', '.join(self.having) or 'none'}.",
        ]
        for each in self.lacking:
            reason = reasons.get((each.replica, each.queue_entry), "").rstrip(".")
            told.append(f"Missing on: {each.replica}, {each.why}{f' ({reason})' if reason else ''}.")
        if self.sequential:
            told.append("Other inserts with insert_quorum_parallel = 0 are rejected until the quorum is reached.")
        return " ".join(told)


async def pending_quorums(session: Reader, table_path: str) -> list[PendingQuorum]:
    """Those of a table, the sequential one first. Raises CoordinationError."""
    table = TableZnodes(table_path)
    paths = [table.quorum_status]
    paths += [f"{table.quorum_parallel}/{name}" for name in await znodes.children(session, table.quorum_parallel)]
    found = []
    for path, answer in zip(paths, await session.get_many(paths), strict=True):
        if answer is not None:
            with contextlib.suppress(CannotParseText):
                status = QuorumStatus.parse(answer[0])
                sequential = path == table.quorum_status
                found.append(await _pending(session, table, status, answer[1].ctime, sequential))
    return found


async def _pending(
    session: Reader, table: TableZnodes, status: QuorumStatus, since_ms: int, sequential: bool
) -> PendingQuorum:
    having: list[str] = []
    lacking: list[Lacking] = []
    for name in await znodes.children(session, table.replicas):
        parts = map(PartName.try_parse, await znodes.children(session, table.replica(name).parts))
        if any(each is not None and each.contains(status.part) for each in parts):
            having.append(name)
        else:
            lacking.append(await _lacking(session, table, table.replica(name), status.part))
    return PendingQuorum(
        table.root, status.part, status.required, since_ms, sequential, tuple(having), tuple(lacking)
    )


async def _lacking(session: Reader, table: TableZnodes, replica: ReplicaZnodes, part: PartName) -> Lacking:
    if await session.exists(replica.is_active) is None:
        return Lacking(replica.name, "which is not active")
    if entry := _leading_to(part, await znodes.entries(session, replica.queue)):
        return Lacking(replica.name, f"whose queue has not executed {entry} yet", entry)
    with contextlib.suppress(NoNode):
        pointer = int((await session.get(replica.log_pointer))[0] or b"0")
        entry = _leading_to(part, await znodes.entries(session, table.log))
        if entry and sequence_number(entry) >= pointer:
            return Lacking(replica.name, f"which has not copied {entry} from the log yet")
    return Lacking(replica.name, "which has no queue entry for it")


def _leading_to(part: PartName, entries: list[DecodedEntry]) -> str:
    """The first entry that makes the part or one that covers it, "" if none does."""
    for each in entries:
        made = each.entry.new_part if each.entry is not None else None
        if made is not None and made.contains(part):
            return each.znode
    return ""
