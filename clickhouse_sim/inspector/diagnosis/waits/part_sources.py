"""Waits for parts: follow a part to the entry or the replica that can supply it."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from clickhouse_sim.inspector.diagnosis.causes import Cause, Follow, is_late, stuck_if, unavailable, worst
from clickhouse_sim.inspector.diagnosis.facts.disks import Disk, absent_cause
from clickhouse_sim.inspector.diagnosis.facts.missing_parts import dropped_cause, from_sources, reattaching
from clickhouse_sim.inspector.diagnosis.facts.rebuilt_queue import RebuiltQueue
from clickhouse_sim.inspector.diagnosis.facts.server_reasons import STUCK_TRIES, lacks_source
from clickhouse_sim.inspector.diagnosis.wording import label
from clickhouse_sim.inspector.model.entries import DecodedEntry
from clickhouse_sim.inspector.model.table import Replica, Table
from replica.protocol.log_entry import MERGE_TYPES, LogEntry
from replica.protocol.part_name import PartName
from replica.protocol.plurals import listed

DATA_IS_MISSING = (
    *("part-lost", "part-on-inactive-replica", "part-on-no-disk"),
    *("merged-part-missing", "merged-part-conflict"),
)


@dataclass(frozen=True, slots=True)
class PartSources:
    """`cause` returns the cause of an entry, and `reported` the one that its server gives."""

    table: Table
    stuck_after: float
    queues: Mapping[Replica, RebuiltQueue]
    disks: dict[Replica, Disk]
    cause: Follow
    reported: Callable[[Replica, DecodedEntry], Cause | None]
    _reattaching: dict[tuple[str, int], str] = field(default_factory=dict)

    def missing_sources(self, replica: Replica, entry: LogEntry, result: PartName) -> Cause | None:
        """Return why the replica lacks the sources of a merge or part mutation."""
        causes = [
            cause
            for source in entry.source_parts
            if not replica.has(source) and (cause := self._missing_source(replica, source))
        ]
        causes += [
            absent_cause(self.table, self.disks, replica, source).needing(source)
            for source in entry.source_parts
            if source in self.disks[replica].absent
        ]
        if self.active_holders(result):  # the replica can fetch the result instead
            causes = [single for cause in causes for single in cause.separated if single.kind not in DATA_IS_MISSING]
        return worst(causes) if causes else None

    def _missing_source(self, replica: Replica, source: PartName) -> Cause | None:
        producer = self.queues[replica].producers.get(source)
        if producer is None:
            return self.missing_part(replica, source)
        cause, clause = self.cause(replica, producer), f"needs part {source} from {label(producer)}"
        # The cause of a fetch that lacks its part already names that part.
        first, *others = (
            replace(single, depth=2) if single.depth == 1 and single.part == source else single.through(clause)
            for single in cause.separated
        )
        return first.together_with(others)

    def missing_part(self, replica: Replica, part: PartName) -> Cause | None:
        """Return why the part cannot be fetched."""
        if self.active_holders(part):
            return None
        if holder := next((other for other in self.table.holders(part) if other.is_active), None):
            return absent_cause(self.table, self.disks, holder, part).needing(part)
        for other, queue in self.queues.items():
            if (
                other is not replica
                and (merge := queue.merge_into(part))
                and (other.is_active or not self.table.holders(part))
            ):
                return self.cause(other, merge).through(f"needs part {part} from {label(merge)} on {other.name}")
        cause = unavailable(self.table, part)
        if cause.kind == "part-lost" and (part.level or part.mutation):
            cause = from_sources(self.table, self.disks, part, cause)
        if cause.kind == "part-lost":
            if (key := (part.partition_id, part.mutation)) not in self._reattaching:
                self._reattaching[key] = reattaching(self.table, self.disks, part)
            cause = replace(cause, values={**cause.values, "reattaching": self._reattaching[key]})
        return cause.needing(part)

    def delegated(self, entry: LogEntry, reported: Cause) -> Cause:
        """Follow a merge that the server leaves to another replica."""
        names = re.findall(r"waiting for (.+) to execute", reported.server_text)
        for other, queue in self.queues.items():
            if other.name in names and entry.new_part and (merge := queue.merge_into(entry.new_part)):
                return worst(
                    [reported, self.cause(other, merge).through(f"is left to {label(merge)} on {other.name}")]
                )
        return reported

    def left_to_others(self, replica: Replica, entry: DecodedEntry) -> Cause | None:
        """Follow a merge or part mutation whose result the replica tries to fetch before any replica has it."""
        part = entry.entry.new_part if entry.entry else None
        if part is None or self.active_holders(part):
            return None
        causes, tries = [], 0
        for other, queue in self.queues.items():
            merge = queue.merge_into(part)
            if merge is None:
                if other.is_active is not False:
                    return None  # it may have finished between two reads
            elif (row := other.reported(merge)) and (own := self.reported(other, merge)) and lacks_source(own):
                tries = max(tries, row["num_tries"])
            else:
                causes.append(self.cause(other, merge).through(f"is left to {label(merge)} on {other.name}"))
        if causes:  # one replica that makes the part is enough
            return max(causes, key=lambda cause: cause.verdict.rank)
        if self.table.holders(part):
            return unavailable(self.table, part).needing(part)
        is_overdue = self.table.age(entry.time) >= self.stuck_after
        root = f"Every active replica tries to fetch part {part}, and none of them makes it."
        return Cause("wait-cycle", stuck_if(tries >= STUCK_TRIES or is_overdue), replica.name, root)

    def active_holders(self, part: PartName) -> list[str]:
        return [
            replica.name
            for replica in self.table.holders(part)
            if replica.is_active and replica.parts.containing(part) not in self.disks[replica].absent
        ]

    def unless_dropped(self, replica: Replica, decoded: DecodedEntry, entry: LogEntry, cause: Cause) -> Cause | None:
        """Return `cause`, a missing part, unless a later entry removes the entry's parts on purpose."""
        queue = self.queues[replica]
        droppers = [queue.dropper(part) for part in entry.virtual_parts if not part.is_fake_drop_range]
        if droppers and all(droppers) and (dropper := droppers[0]):
            if (replica.reported(decoded) or {}).get("is_currently_executing"):
                return None  # the drop waits for this attempt
            return self.cause(replica, dropper).through(f"is made obsolete by {label(dropper)}")
        verdict = stuck_if(is_late(self.table, decoded, self.stuck_after))
        return dropped_cause(self.table, replica, queue, decoded, cause, verdict) or cause

    def fetchable(self, replica: Replica, entry: LogEntry, reported: Cause) -> Cause | None:
        """Refine a merge or mutation that fails only here. It can be made to fetch exactly its result."""
        is_local = reported.kind in ("entry-failing", "mutation-failing") and not lacks_source(reported)
        if not (
            is_local and entry.type in MERGE_TYPES and entry.new_part and all(map(replica.has, entry.source_parts))
        ):
            return None
        active = self.active_holders(entry.new_part)
        holders = [
            other.name for other in self.table.replicas if entry.new_part in other.registered and other.name in active
        ]
        if not holders or replica.name in holders:
            return None
        root = f"{reported.root} The result, {entry.new_part}, is already on {listed(holders)}."
        return replace(reported, kind="result-on-other-replica", root=root, values={"holders": holders})
