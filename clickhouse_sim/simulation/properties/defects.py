"""Recognizes the defects of ClickHouse that the model shares and that would violate an invariant.

Each exception covers only the situation that its test reproduces on ClickHouse 26.11. Those tests are in
tests/conformance/clickhouse_26/. A run counts the defects that it meets, and its workload then works around them, so
the checks after quiescence need no exception, except for the ids of lost parts (`ids_have_their_rows.py`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable

from clickhouse_sim.simulation.model.names import Names
from clickhouse_sim.simulation.model.places import ID_DIRECTORIES, TableTransaction, entry_of
from clickhouse_sim.simulation.properties.part_holders import PartHolders
from coordinator.core.processor import Transaction
from coordinator.core.tree import DataSet, NodeCreated, NodeDeleted
from replica.api.commands import BlockOutcome, InsertOptions, PartOutcome
from replica.protocol.log_entry import LogEntry
from replica.protocol.part_name import PartName
from replica.replication.quorum.status import LastParts, QuorumStatus

DEFECTS = Names()
STALE_ID = DEFECTS.add("the cache of ids dropped an asynchronous insert")  # stale-cache-of-ids.sql, test_defects.py
FAILED_ORIGINAL = DEFECTS.add("a duplicate succeeded although its original failed its quorum")  # test_defects.py
KEPT_ID = DEFECTS.add("the id of an asynchronous insert outlived its failed quorum")  # test_defects.py
MERGED_LAST_PART = DEFECTS.add("a sequential read missed a merged quorum part")  # sequential-read-after-a-merge.sql
EARLIER_PART = DEFECTS.add("a sequential read missed a part before the last one")  # test_races.py
LATE_LAST_PART = DEFECTS.add("a sequential read was limited by a part that committed late")  # test_races.py
VANISHED_ID = DEFECTS.add("an insert was dropped for an id that was removed meanwhile")  # test_races.py
ORPHANED_STATUS = DEFECTS.add("a dropped part blocked sequential quorums")  # drop-a-pending-sequential-quorum.sql
LATE_COPY = DEFECTS.add("a late commit registered copies that their replica had removed")  # test_partition_defects.py
HALF_ALTERED = DEFECTS.add("a crash during an ALTER left a replica read-only")  # faults/test_defects.py
HALF_MOVED = DEFECTS.add("a failed MOVE PARTITION emptied the source on one replica")  # test_partition_defects.py


class Defects:
    """The defects of one table. `met` counts them.

    `false_acknowledgements` are responses that report a duplicate of rows which may be gone. The workload sends those
    blocks again. `last_parts` has each value of `quorum/last_part`, oldest first. `kept_ids` are the
    directory and name of each id that has outlived its part.
    """

    def __init__(self) -> None:
        self.met: Counter[str] = Counter()
        self.false_acknowledgements: list[BlockOutcome] = []
        self.last_parts = [LastParts.parse(b"")]
        self.kept_ids: list[tuple[str, ...]] = []
        self._asynchronous_parts: set[str] = set()
        self._removed_ids: set[str] = set()
        self._parts_of_ids: dict[tuple[str, ...], str] = {}
        self._failed_ids: set[tuple[str, str]] = set()  # id and part
        self._sequential_part: PartName | None = None

    def follow(self, transaction: TableTransaction) -> None:
        failed: set[str] = set()
        removed: list[tuple[str, str]] = []
        for where, change in transaction.changes:
            match where, change:
                case [directory, _], NodeCreated(data=data) if directory in ID_DIRECTORIES:
                    self._parts_of_ids[where] = (data or b"").decode()
                case [directory, block_id], NodeDeleted() if directory in ID_DIRECTORIES:
                    self._removed_ids.add(block_id)
                    removed.append((block_id, self._parts_of_ids.pop(where, "")))
                    self.kept_ids = [each for each in self.kept_ids if each != where]
                case ["log", _], NodeCreated(data=data):
                    if (entry := entry_of(data)) is not None and entry.quorum and not entry.block_id:
                        self._asynchronous_parts.add(str(entry.new_part))
                case ["quorum", "failed_parts", name], NodeCreated():
                    failed.add(name)
                case ["quorum", "last_part"], DataSet(data=data):
                    self.last_parts.append(LastParts.parse(data or b""))
                case ["quorum", "status"], NodeCreated(data=data):
                    self._sequential_part = QuorumStatus.parse(data or b"").part
                case ["quorum", "status"], NodeDeleted():
                    self._sequential_part = None
        self._failed_ids.update((block_id, part) for block_id, part in removed if part in failed)
        for part in sorted(failed & self._asynchronous_parts):
            kept = [where for where, name in self._parts_of_ids.items() if name == part]
            self.kept_ids += kept
            self._failed_ids.update((block_id, part) for _, block_id in kept)

    def parts_to_check(self, options: InsertOptions, outcome: BlockOutcome) -> list[PartOutcome]:
        """Record a response, and return its parts that no defect explains."""
        parts = []
        for part in outcome.parts:
            if defect := self._defect_of(options, part):
                self.met[defect] += 1
                self.false_acknowledgements.append(outcome)
            else:
                parts.append(part)
        return parts

    def _defect_of(self, options: InsertOptions, part: PartOutcome) -> str | None:
        for block_id, original in part.known_ids.items():
            if not original and block_id in self._removed_ids:
                return STALE_ID if options.async_insert else VANISHED_ID
            if (block_id, original) in self._failed_ids:
                return FAILED_ORIGINAL
        return None

    def merged_past_last_part(self, parts: Collection[PartName], since: int) -> Iterable[PartName]:
        """Yield the parts that contain the last quorum part and later blocks, for any of `last_parts[since:]`."""
        for last_parts in self.last_parts[since:]:
            for last in last_parts.by_partition.values():
                yield from (part for part in parts if part.contains(last) and part.max_block > last.max_block)

    def last_blocks(self, partition_id: str, since: int = 0) -> list[int]:
        """Return the block number of the partition's last quorum part in each of `last_parts[since:]`."""
        parts = (each.by_partition.get(partition_id) for each in self.last_parts[since:])
        return [part.max_block for part in parts if part is not None]

    def has_orphaned_status(self, holders: PartHolders) -> bool:
        """Return whether `quorum/status` names a part that was dropped, and that no replica has any more."""
        part = self._sequential_part
        return part is not None and holders.is_dropped(part) and not holders.of(part)


class PartitionDefects:
    """Recognizes the defects of the partition commands on the table `t`, and counts them in `met`.

    `late_copies` has the replica and name of each part that the latest transaction registered with a REPLACE_RANGE
    entry of an earlier session. That replica may have removed its files. So may one that has made only the first
    commit of MOVE PARTITION. `lost` has the parts of these two kinds that were then replaced by an empty part,
    because nothing else had their rows.
    """

    def __init__(self, met: Counter[str]) -> None:
        self._met = met
        self.late_copies: set[tuple[str, str]] = set()
        self.lost: set[PartName] = set()
        self._removed: set[PartName] = set()
        self._moving: set[tuple[str, PartName]] = set()
        self._owners: dict[tuple[str, ...], int] = {}  # the session of each lock and `is_active`

    def follow_other_tables(self, transaction: Transaction) -> None:
        for change in transaction.changes:
            if isinstance(change, NodeCreated) and "/log/log-" in change.path:
                entry = entry_of(change.data)
                if entry and entry.replace_range and entry.replace_range.from_table == "t":
                    self._moving |= {(entry.source_replica, part.source) for part in entry.replace_range.parts}

    def follow(self, transaction: TableTransaction) -> None:
        self.late_copies = set()
        registered = None
        committer = None  # a commit releases its locks before it creates its entry
        for where, change in transaction.changes:
            match where, change:
                case ["block_numbers", _, _] | ["replicas", _, "is_active"], NodeCreated():
                    self._owners[where] = change.owner
                case ["block_numbers", _, _], NodeDeleted():
                    committer = self._owners.pop(where, None)
                case ["log", _], NodeCreated(data=data) if entry := entry_of(data):
                    self._logged(entry, committer)
                case ["replicas", _, "parts", name], NodeCreated():
                    registered = PartName.parse(name)
                case ["lost_part_count"], DataSet() if registered and registered in self._removed:
                    self.lost.add(registered)
                case ["block_numbers", partition_id], NodeDeleted():  # FORGET PARTITION: its names are used again
                    self.lost = {part for part in self.lost if part.partition_id != partition_id}
                case ["replicas", replica, "parts", name], NodeDeleted():
                    if (replica, part := PartName.parse(name)) in self._moving:
                        self._removed.add(part)
                        self._met[HALF_MOVED] += 1

    def _logged(self, entry: LogEntry, committer: int | None) -> None:
        replica = entry.source_replica
        if entry.replace_range and committer != self._owners.get(("replicas", replica, "is_active")):
            self.late_copies = {(replica, str(part.new)) for part in entry.replace_range.parts}
            self._removed |= {part.new for part in entry.replace_range.parts}
            self._met[LATE_COPY] += bool(self.late_copies)
        if dropped := entry.drop_range:
            self._moving = {(name, part) for name, part in self._moving if not dropped.contains(part)}
            self._removed = {part for part in self._removed if not dropped.contains(part)}
