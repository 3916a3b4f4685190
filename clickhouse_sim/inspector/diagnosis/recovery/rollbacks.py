"""Tables whose znodes are older than their disks, as after ZooKeeper was restored from a backup.

A server trusts its znodes, and moves every part that they lack to detached/ (StorageReplicatedMergeTree.cpp,
`checkPartsImpl`). So the cure is to drop the znodes of all replicas, and to restore them from the disks.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

from clickhouse_sim.inspector.diagnosis.facts.disks import changed_parts, has_unlisted_rows
from clickhouse_sim.inspector.diagnosis.facts.missing_parts import may_be_dropped
from clickhouse_sim.inspector.diagnosis.facts.rebuilt_queue import RebuiltQueue
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity
from clickhouse_sim.inspector.diagnosis.recovery.restore_plans import Restore, by_remedy, restore_values
from clickhouse_sim.inspector.diagnosis.remedies.rule import Rule
from clickhouse_sim.inspector.diagnosis.remedies.templates import advice
from clickhouse_sim.inspector.model.ownership import is_taken_by_mistake
from clickhouse_sim.inspector.model.table import Replica, Table
from replica.protocol.part_name import PartName
from replica.protocol.plurals import counted, listed

OUTDATED = "znodes-outdated"


@dataclass
class Rollback:
    """`ahead` has the active parts of each replica that were committed, and of which the znodes know nothing.

    With `is_half_dropped`, the steps were interrupted, and `ahead` has the detached replicas without any parts.
    """

    table: Table
    ahead: dict[Replica, list[PartName]]
    is_half_dropped: bool = False

    @property
    def evidence(self) -> str:
        if self.is_half_dropped:
            return (
                f"The znodes of {self.table.name} may be older than its disks, and were only partly dropped: "
                f"the table is detached on {listed(replica.name for replica in self.ahead)}, and read-only without "
                "a replica on another server."
            )
        holders: dict[str, list[str]] = defaultdict(list)
        for replica, parts in self.ahead.items():
            if parts and replica.server:
                rows = counted(sum(replica.server.active_parts[part]["rows"] for part in parts), "row")
                holders[f"{listed(parts)} ({rows})"].append(replica.name)
            else:
                holders[listed(parts) or "parts that system.parts does not list"].append(replica.name)
        places = listed(f"{parts} on {listed(names)}" for parts, names in holders.items())
        return f"The znodes of {self.table.name} are older than its disks: no replica has registered {places}."

    def restore(self, rule: Rule) -> Restore:
        """A replica that was added after the backup has no znodes, and may have the most rows."""
        path = self.table.path
        outside = [each for each in rule.inventory.groups[path] if not each.replica]
        return Restore(rule, path, outside, self.ahead)


def find_rollback(table: Table) -> Rollback | None:
    """Return the evidence that the table's znodes are outdated, if there is any."""
    if not table.is_complete or table.snapshot.is_unsettled(table.path):
        return None
    if _is_half_dropped(table):
        return Rollback(table, {replica: [] for replica in table.replicas if replica.is_detached}, True)
    ahead = {replica: parts for replica in table.replicas if (parts := _parts_ahead(table, replica))}
    # A crash does not leave unexpected parts on every replica, and with one replica there is no other copy.
    read = {replica: replica.server for replica in table.replicas if replica.server}
    is_everywhere = all(has_unlisted_rows(server, replica.registered) for replica, server in read.items())
    if len(read) >= min(2, len(table.replicas)) and is_everywhere:
        ahead = {replica: ahead.get(replica, []) for replica in read}
    if not ahead or any(is_taken_by_mistake(table, replica) for replica in ahead):
        return None
    return Rollback(table, ahead)


def _is_half_dropped(table: Table) -> bool:
    """Whether only detached replicas are left in the znodes, as before the last drop of `dropping_znodes`."""
    running = [replica for replica in table.replicas if replica.is_running]
    if not running or not all(replica.is_detached and not replica.absence for replica in running):
        return False
    stat = table.node("replicas").stat
    rows = (row for report in table.snapshot.servers for row in report.rows.get("replicas", ()))
    has_read_only = any(row["is_readonly"] and row["zookeeper_path"].rstrip("/") == table.path for row in rows)
    return has_read_only and stat.cversion > stat.num_children


def rollback_findings(rollbacks: Sequence[Rollback], rule: Rule) -> dict[str, Finding]:
    """Return the finding for the path of each table. Those that need no decision have the same one."""
    restores = {rollback.restore(rule): rollback for rollback in rollbacks}
    found: dict[str, Finding] = {}
    for group in by_remedy(list(restores)):
        first, *others = map(restores.__getitem__, group)
        table, replica, sentences = first.table, next(iter(first.ahead)), [first.evidence]
        if others:
            names = [other.table.name for other in others]
            names = [f"{name} in another shard" if name == table.name else name for name in names]
            sentences.append(f"So are those of {listed(dict.fromkeys(names))}.")
        sentences += [restore.comparison() for restore in group if restore.is_diverged][:3]
        help_ = advice(OUTDATED, replica.table_name, table.path, replica.name, **restore_values(group))
        finding = Finding(Severity.ERROR, OUTDATED, table.name, table.path, replica.name, " ".join(sentences), help_)
        found |= {restore.path: finding for restore in group}
    return found


def _parts_ahead(table: Table, replica: Replica) -> list[PartName]:
    """Return the parts on the replica's disk that were committed, and that no replica has registered.

    For example, the znodes have allocated the block numbers up to 4, and the disk has all_7_7_0. Only newer znodes
    can have given out that number. An unregistered all_4_4_0 on one disk proves nothing: its insert may have failed.
    """
    candidates = _unregistered_parts(table, replica)
    if not candidates or "" in table.changed(replica):
        return []
    changed = changed_parts(table, replica)
    queue = RebuiltQueue(replica, table.snapshot.time)
    steady = (part for part in candidates if all(map(part.is_disjoint, changed)))
    return sorted(part for part in steady if not table.holders(part) and _was_committed(table, replica, queue, part))


def _unregistered_parts(table: Table, replica: Replica) -> list[PartName]:
    """Return the parts on the replica's disk that its znodes lack, if the two can be compared."""
    server = replica.server
    if server is None:
        return list(filter(table.never_allocated, replica.on_disk or ()))
    if replica.has_other_keeper:
        return []
    if table.snapshot.changed is None and not server.status["is_readonly"]:
        return []  # it may have inserted since the znodes were read
    return [part for part, row in server.active_parts.items() if row["rows"] and not replica.has(part)]


def _was_committed(table: Table, replica: Replica, queue: RebuiltQueue, part: PartName) -> bool:
    """Return whether an unregistered part once had a znode, and nothing explains why it has none now.

    An interrupted insert leaves a part of level 0, on one disk, with a number that was allocated.
    """
    if table.never_allocated(part):
        return True
    copies = sum(part in other.server.active_parts for other in table.replicas if other.server)
    if not (part.level or part.mutation or copies > 1):
        return False
    has_failed_quorum = str(part) in table.node("quorum/failed_parts").children
    return not (queue.accounts_for(part) or has_failed_quorum or may_be_dropped(table, replica, part))
