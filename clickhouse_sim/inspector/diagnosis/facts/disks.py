"""Where a replica's system.parts and its znodes disagree (StorageReplicatedMergeTree.cpp, `checkPartsImpl`)."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable

from clickhouse_sim.inspector.diagnosis.causes import Cause, Verdict
from clickhouse_sim.inspector.diagnosis.facts.rebuilt_queue import RebuiltQueue
from clickhouse_sim.inspector.model.entries import decode_part
from clickhouse_sim.inspector.model.table import Replica, ServerState, Table
from clickhouse_sim.inspector.sources.snapshot import Row
from replica.protocol.part_name import PartName
from replica.protocol.plurals import listed

UNEXPECTED_PARTS = "doesn't look like the set of parts in ZooKeeper"
_UNEXPECTED_ROWS = re.compile(r"unexpected parts with ([0-9]{1,20}) rows")
_COMMIT_SECONDS = 10.0  # system.parts omits a part between its registration and its local commit


class Disk:
    """`absent` parts are registered but not on disk. `unregistered` ones are active and have rows, but no znode.

    `unexpected` has the rows of those that no entry brings either. All are empty if system.parts was not read, or
    the replica is not working.
    """

    def __init__(self, table: Table, replica: Replica, queue: RebuiltQueue, stuck_after: float) -> None:
        self.absent: set[PartName] = set()
        self.unregistered: set[PartName] = set()
        self.unexpected: list[Row] = []
        server = replica.server
        if not (server and server.parts is not None and replica.is_working and replica.is_complete):
            return
        if "" in table.changed(replica):
            return  # the replica itself changed during the read
        comparison = _Comparison(table, replica, queue, server.parts)
        self.absent = comparison.absent(stuck_after)
        self.unregistered = comparison.unregistered()
        self.unexpected = [server.parts[part] for part in sorted(self.unregistered) if not queue.accounts_for(part)]


class _Comparison:
    """Compares the rows of system.parts with the znodes, which were read at another time.

    For example, an insert between the two reads is on the disk and has no znode in the snapshot. If the znodes were
    read again, its part is among the changes. Otherwise, its block number was not yet allocated, or still locked.
    """

    def __init__(self, table: Table, replica: Replica, queue: RebuiltQueue, on_disk: dict[PartName, Row]) -> None:
        self._table, self._replica, self._queue, self._on_disk = table, replica, queue, on_disk
        self._is_rechecked = table.snapshot.changed is not None
        self._changed = changed_parts(table, replica)
        self._failed_quorums = set(table.node("quorum/failed_parts").children)

    def absent(self, stuck_after: float) -> set[PartName]:
        """Return the registered parts that should be on the disk by now, and are not."""
        table, replica = self._table, self._replica
        grace = min(stuck_after, _COMMIT_SECONDS) if self._is_rechecked else stuck_after
        return {
            part
            for part in _uncovered(replica.parts, self._on_disk)
            if self._is_steady(part)
            and table.age(table.snapshot.nodes[replica.registered[part]].stat.ctime / 1000) >= grace
        }

    def unregistered(self) -> set[PartName]:
        """Return the active parts with rows that should have had a znode when those were read."""
        return {
            part
            for part, row in self._on_disk.items()
            if row["active"] and row["rows"] and not self._replica.has(part) and self._is_steady(part)
            if self._is_rechecked or _is_older_than_znodes(self._table, self._replica, part)
        }

    def _is_steady(self, part: PartName) -> bool:
        """Return whether the part is not being removed, and overlaps none that changed during the read."""
        if str(part) in self._failed_quorums or self._queue.queue.is_going_to_be_dropped(part):
            return False
        return all(map(part.is_disjoint, self._changed))


def changed_parts(table: Table, replica: Replica) -> list[PartName]:
    """Return the replica's parts whose znodes were created or removed during the read."""
    return [part for name in table.changed(replica) if (part := decode_part(name.removeprefix("parts/")))]


def _uncovered(parts: Iterable[PartName], others: Iterable[PartName]) -> list[PartName]:
    by_partition: dict[str, set[PartName]] = defaultdict(set)
    for other in others:
        by_partition[other.partition_id].add(other)
    candidates = (part for part in parts if part not in by_partition[part.partition_id])
    return [part for part in candidates if not any(each.contains(part) for each in by_partition[part.partition_id])]


def _is_older_than_znodes(table: Table, replica: Replica, part: PartName) -> bool:
    """Whether it cannot be the result of an insert or merge that followed the read of the znodes."""
    is_locked = any((lock.partition, lock.number) == (part.partition_id, part.max_block) for lock in table.locks)
    is_allocated = part.max_block < (table.next_block(part.partition_id) or 0)
    return is_allocated and not is_locked and not replica.parts.covered_by(part)


def absent_cause(table: Table, disks: dict[Replica, Disk], replica: Replica, part: PartName) -> Cause:
    """Return the cause for a part that is registered on `replica` but not on its disk."""
    lacking = [each.name for each in table.replicas if any(other.contains(part) for other in disks[each].absent)]
    holders = [each.name for each in table.holders(part) if each.name not in lacking]
    if holders:
        root = (
            f"Part {part} is registered on {replica.name} but is not in its system.parts. It is on {listed(holders)}."
        )
        return Cause("part-not-on-disk", Verdict.STUCK, replica.name, root)
    root = f"Part {part} is registered on {listed(lacking)}, but no replica has it in system.parts."
    return Cause("part-on-no-disk", Verdict.STUCK, replica.name, root, values={"lacking": lacking})


def unregistered_parts(table: Table, replica: Replica, queue: RebuiltQueue) -> set[PartName]:
    """Return the parts with rows that the replica has on its disk and not in its znodes."""
    server = replica.server
    if server is None:
        return set(filter(table.never_allocated, replica.on_disk or ()))
    if replica.has_other_keeper or "" in table.changed(replica):
        return set()
    if replica.is_working:
        return Disk(table, replica, queue, 0).unregistered
    return {part for part, row in server.active_parts.items() if row["rows"] and not replica.has(part)}


def has_unlisted_rows(server: ServerState, registered: Collection[PartName]) -> bool:
    """Whether its error counts more unexpected rows than system.parts shows. ClickHouse does not list such parts."""
    if not (server.status["is_readonly"] and UNEXPECTED_PARTS in server.error):
        return False
    found = _UNEXPECTED_ROWS.search(server.error)
    unexpected = [part for part in server.active_parts if part not in registered]
    shown = sum(server.active_parts[part]["rows"] for part in unexpected)
    if registered:  # the error also counts the unregistered parts that those have replaced
        outdated = (
            (part, row) for part, row in (server.parts or {}).items() if not (row["active"] or part in registered)
        )
        shown += sum(row["rows"] for part, row in outdated if any(active.contains(part) for active in unexpected))
    return shown < int(found[1]) if found else not shown


def has_unlisted_parts(replica: Replica) -> bool:
    """As `has_unlisted_rows`, but also if that is unknown: system.errors has the error of only one table."""
    server = replica.server
    if server is None or server.parts is None or has_unlisted_rows(server, replica.registered):
        return True
    return bool(server.status["is_readonly"]) and not server.error


def refetching_values(table: Table, disk: Disk, replica: Replica) -> dict[str, object]:
    """Return the values of the remedy that makes the replica fetch its unexpected parts."""
    names = [row["name"] for row in disk.unexpected]
    # Old ClickHouse releases fail to start if a registered part lacks these children.
    paths = (path for each in table.replicas for path in each.registered.values())
    children = ("/columns", "/checksums") if any(table.snapshot.nodes[path].children for path in paths) else ()
    znodes = [name + child for name in names for child in ("", *children)]
    return {"znodes": znodes, "refetching": [replica.name] if names else []}
