"""Locks of zero-copy replication.

PART/part_exclusive_lock is ephemeral and names the replica that merges, mutates or moves the part. Each
PART/OBJECT/REPLICA keeps the part's objects from being deleted.
ClickHouse: StorageReplicatedMergeTree.cpp (`tryCreateZeroCopyExclusiveLock`, `lockSharedData`).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass

from clickhouse_sim.inspector.diagnosis.causes import MERGE_PATIENCE, Cause, Follow, Verdict, stuck_if
from clickhouse_sim.inspector.diagnosis.facts.server_reasons import lacks_source
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, finding
from clickhouse_sim.inspector.diagnosis.wording import duration, label
from clickhouse_sim.inspector.model.entries import DecodedEntry
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.sources.snapshot import Node, child_of, name_of
from replica.protocol.log_entry import MERGE_TYPES
from replica.protocol.plurals import counted, listed

_EXCLUSIVE = "part_exclusive_lock"
_POSTPONED = "to execute it and will fetch after"


@dataclass(frozen=True, slots=True)
class _Lock:
    path: str
    part: str
    holder: str
    session: int
    time: float


class ZeroCopyLocks:
    """The locks of one table."""

    def __init__(self, table: Table, stuck_after: float) -> None:
        self._table = table
        self._stuck_after = stuck_after
        self._replicas = {replica.name: replica for replica in table.replicas}
        self._exclusive: dict[str, _Lock] = {}
        self._shared: dict[str, list[_Lock]] = defaultdict(list)
        self._gaps: dict[str, str] = {}
        # remote_fs_zero_copy_path_compatible_mode also keeps them inside the table.
        inside = [
            name for name in table.snapshot.nodes.get(table.path, Node()).children if name.startswith("zero_copy_")
        ]
        outside = [path for path in table.snapshot.zero_copy_paths(table.path) if path in table.snapshot.nodes]
        legacy = [path for name in inside if (path := child_of(table.path, f"{name}/shared")) in table.snapshot.nodes]
        for directory in (*outside, *legacy):
            for part, _ in self._children(directory):
                self._read_part(part)
        queues = table.replicas if self._exclusive else []
        self._work = {(replica, entry.new_part): entry for replica in queues for entry in replica.queue}
        self._is_read = bool(outside) and not self._gaps

    def wait(
        self,
        replica: Replica,
        entry: DecodedEntry,
        reported: Cause | None,
        follow: Follow,
    ) -> Cause | None:
        """Return the cause of a merge or part mutation that waits for a lock. `follow` explains an entry."""
        is_postponed = reported is not None and _POSTPONED in reported.server_text
        has_own_cause = reported is not None and not is_postponed and not lacks_source(reported)
        if entry.type not in MERGE_TYPES or has_own_cause:
            return None
        lock = self._exclusive.get(entry.new_part)
        if lock is None:
            if is_postponed and self._is_read and self._table.age(entry.time) >= self._stuck_after * MERGE_PATIENCE:
                root = f"{replica.name} waits for the zero-copy lock of {entry.new_part}, which no longer exists."
                return Cause("zero-copy-lock-gone", Verdict.STUCK, replica.name, root)
            return None
        clause = f"needs the zero-copy lock of {lock.part}"
        if stale := self._stale(lock):
            return stale.through(clause)
        if lock.holder == replica.name:
            return None
        holder = self._replicas[lock.holder]
        if work := self._work.get((holder, lock.part)):
            return follow(holder, work).through(f"{clause}, held for {label(work)} on {holder.name}")
        root = f"{holder.name} has held it for {duration(self._table.age(lock.time))}, probably to move the part."
        return Cause("zero-copy-lock-held", Verdict.WAITING, holder.name, root).through(clause)

    def findings(self) -> Iterator[Finding]:
        table = self._table
        if self._gaps:
            evidence = f"Cannot read {listed(self._gaps, 2)}: {next(iter(self._gaps.values()))}."
            yield finding(Severity.UNKNOWN, "unreadable", table, "", evidence)
        for lock in self._exclusive.values():
            if (cause := self._stale(lock)) and cause.verdict is Verdict.STUCK:
                yield finding(Severity.WARNING, cause.kind, table, cause.replica, cause.root, **cause.values)
        for name, locks in self._shared.items():
            if self._is_gone(name) and table.age(max(each.time for each in locks)) >= self._stuck_after:
                parts = sorted({each.part for each in locks})
                evidence = (
                    f"{name} is not a replica, but has zero-copy locks on {counted(len(parts), 'part')}, "
                    f"such as {locks[0].path}. Their objects will never be deleted."
                )
                yield finding(Severity.WARNING, "zero-copy-lock-orphaned", table, name, evidence)

    def _stale(self, lock: _Lock) -> Cause | None:
        """A server uses one session for its locks and for `is_active`."""
        holder, patience = self._replicas.get(lock.holder), 1
        if holder is None and not self._is_gone(lock.holder):
            return Cause("unreadable", Verdict.UNKNOWN, "", f"The znodes of its holder {lock.holder} cannot be read.")
        if holder is None:
            state = "is not a replica of the table"
        elif holder.is_active is False:
            state = "is not active"
        elif holder.session and holder.session != lock.session:
            state = "now has another session" if lock.session else "left it as a persistent znode"
        elif (work := self._work.get((holder, lock.part))) is None and holder.is_complete:
            state, patience = "has no entry for the part", MERGE_PATIENCE
        elif work and (row := holder.reported(work)) and not row["is_currently_executing"]:
            state = "is not executing its entry"
        else:
            return None
        age = self._table.age(lock.time)
        is_overdue = age >= self._stuck_after * patience
        if not is_overdue and holder and holder.is_active and holder.session in (0, lock.session):
            return None
        root = f"{lock.holder or 'A replica'} has held {lock.path} for {duration(age)}, but {state}."
        return Cause("zero-copy-lock-stale", stuck_if(is_overdue), lock.holder, root, values={"lock": lock.path})

    def _is_gone(self, name: str) -> bool:
        return name not in self._replicas and not self._table.node("replicas").gap

    def _read_part(self, part: str) -> None:
        for path, node in self._children(part):
            if name_of(path) != _EXCLUSIVE:
                for each, replica in self._children(path):
                    self._shared[name_of(each)].append(_lock(each, part, name_of(each), replica))
            elif node.data is None:
                self._gaps[path] = node.gap
            else:
                self._exclusive[name_of(part)] = _lock(path, part, node.text, node)

    def _children(self, path: str) -> list[tuple[str, Node]]:
        nodes = self._table.snapshot.nodes
        if nodes[path].gap:
            self._gaps[path] = nodes[path].gap
        return [(f"{path}/{name}", nodes[f"{path}/{name}"]) for name in nodes[path].children]


def _lock(path: str, part: str, holder: str, node: Node) -> _Lock:
    return _Lock(path, name_of(part), holder, node.stat.ephemeral_owner, node.stat.ctime / 1000)
