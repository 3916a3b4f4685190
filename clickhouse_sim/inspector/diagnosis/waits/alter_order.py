"""Waits for earlier ALTERs: metadata version n, its mutation, then version n + 1.

ClickHouse: ReplicatedMergeTreeAltersSequence.cpp.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from clickhouse_sim.inspector.diagnosis.causes import Cause, Follow, Verdict
from clickhouse_sim.inspector.diagnosis.facts.rebuilt_queue import RebuiltQueue
from clickhouse_sim.inspector.diagnosis.waits.mutations import MutationProgress
from clickhouse_sim.inspector.model.table import Mutation, Replica, Table
from replica.protocol.log_entry import EntryType, LogEntry

_AWAITED_ALTER = re.compile(r"another alter ([0-9]+) must be executed|version ([0-9]+) because metadata still not")


@dataclass(frozen=True, slots=True)
class AlterOrder:
    """`behind` returns the cause of a wait for an entry, and `mutation_cause` that of a mutation."""

    table: Table
    stuck_after: float
    queues: Mapping[Replica, RebuiltQueue]
    mutations: Mapping[Replica, MutationProgress]
    behind: Follow
    mutation_cause: Callable[[Replica, Mutation], Cause]

    def wait(self, replica: Replica, entry: LogEntry) -> Cause | None:
        """Return the cause of the ALTER or mutation that must run before the entry."""
        version, applied, alters = entry.alter_version, replica.metadata_version, self.queues[replica].alters
        if applied is None or version <= applied:
            return None
        if entry.type is EntryType.MUTATE_PART:
            if version in alters:
                return self.behind(replica, alters[version])
            root = f"It needs metadata version {version}. {replica.name} has {applied} and no entry to change that."
            return Cause(
                "alter-missing", Verdict.STUCK if self._is_behind(replica) else Verdict.WAITING, replica.name, root
            )
        if alters and (first := min(alters)) < version:
            return self.behind(replica, alters[first])
        for mutation in self.mutations[replica].unfinished:
            if 0 <= mutation.entry.alter_version < version:
                return self.mutation_cause(replica, mutation).through(f"waits for mutation {mutation.id}")
        return None

    def _is_behind(self, replica: Replica) -> bool:
        """A recent ALTER may have run between the reads of metadata_version and the queue."""
        return replica.is_complete and self._is_old("metadata")

    def named_by_server(self, replica: Replica, reported: Cause) -> Cause | None:
        """Follow the ALTER that the server names. If it is finished, only the server's memory is wrong."""
        if not ((found := _AWAITED_ALTER.search(reported.server_text)) and replica.is_complete):
            return None
        version = int(found[1] or found[2])
        if version in self.queues[replica].alters:
            return self.behind(replica, self.queues[replica].alters[version])
        for mutation in self.mutations[replica].unfinished:
            if found[1] and mutation.entry.alter_version == version:
                return self.mutation_cause(replica, mutation).through(f"waits for mutation {mutation.id}")
        if replica.metadata_version is None or version > replica.metadata_version:
            return None
        # The server repeats an old reason until it checks the entry again.
        paths = (f"replicas/{replica.name}/metadata_version", f"replicas/{replica.name}/mutation_pointer", "metadata")
        is_settled = all(self._is_old(path) for path in paths)
        root = f"{reported.root} ALTER {version} is finished: it is in no queue and has no unfinished mutation."
        return Cause("alter-order-stale", reported.verdict if is_settled else Verdict.WAITING, replica.name, root)

    def _is_old(self, path: str) -> bool:
        return self.table.age(self.table.node(path).stat.mtime / 1000) >= self.stuck_after
