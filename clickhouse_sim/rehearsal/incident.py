"""One table of a snapshot, translated into the znodes and disks of a table of placeholders."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import permutations

from clickhouse_sim.inspector.diagnosis.causes import STUCK_AFTER_SECONDS, Verdict
from clickhouse_sim.inspector.diagnosis.waits.mutations import lock_cause
from clickhouse_sim.inspector.diagnosis.waits.waits import Waits
from clickhouse_sim.inspector.model.entries import DecodedEntry, decode_detached, decode_part, outermost
from clickhouse_sim.inspector.model.table import Lock, Replica, Table
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import name_of
from clickhouse_sim.rehearsal.blocks import COLUMN, Blocks
from clickhouse_sim.rehearsal.facts import Fact, Unknown
from clickhouse_sim.rehearsal.incident_znodes import ZnodeTranslation
from clickhouse_sim.rehearsal.obstacles import ON_DISK, failures_of, hidden_stops, stops_of
from replica.api.commands import Action, CreateTable
from replica.definition.metadata.table_structure import TableStructure
from replica.protocol.log_entry import MERGE_TYPES, EntryType, LogEntry
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.protocol.znodes import TableZnodes
from replica.server.service.registry import DEFAULT_DATABASE
from replica.storage.parts.detached import DetachedName

Copy = tuple[str, PartName]
"""A replica and one of its parts."""

_DEFINITION = ("columns", "metadata")


class Incident:
    """The starting state of every run. It is never modified.

    `expected` has the rows that the table should end with: those of the active parts and of the pending entries,
    except what an entry drops or a quorum has rejected. `stored` has the rows that some replica has in its table.
    `damaged` has the rows that are only in damaged parts, each with one such replica and part. `damaged_copies` are
    all parts that are known or taken to be damaged. `unverified` has the active parts whose files were not read, each
    with the rows that no other replica has. The servers of the replicas `without_table` have empty disks.
    """

    def __init__(self, waits: Waits, other_parts: Iterable[PartName] = (), false_fact: Fact | None = None) -> None:
        """Translate the table. Each paragraph builds on the ones before it.

        `other_parts` are named by statements, and may come from a backup. `false_fact` is taken to be false.
        """
        self.waits = waits
        self.false_fact = false_fact
        self.table = table = waits.table
        self.paths = TableZnodes(table.path)
        self.name = name_in_model(table)

        # The definition
        self._followers = _followers(table)
        self._shared_version = _shared_version(waits)
        self.versions = {replica.name: self._version(replica) for replica in table.replicas}
        self._structure = TableStructure.from_definition(self._definition(min(self.versions.values(), default=0)))

        # The parts on each disk, and their placeholder rows
        self._late = {replica.name: _late_inserts(table, replica) for replica in table.replicas}
        self.unregistered = {replica.name: _unregistered(waits, replica) for replica in table.replicas}
        self.without_table = {replica.name for replica in table.replicas if _lacks_definition(replica, false_fact)}
        self.disks = {replica.name: self._parts_on_disk(replica) for replica in table.replicas}
        self.absent = {replica.name: waits.disks[replica].absent for replica in table.replicas}
        self.detached = {replica.name: dict(_detached(replica)) for replica in table.replicas}
        parts = [*other_parts, *self._named_parts()]
        if false_fact and false_fact.kind is Unknown.OLD_DETACHED_PARTS:
            parts += self._add_old_detached_parts(false_fact, parts)
        self.blocks = Blocks(parts, _merges(table), self._structure.schema)

        # What holds up the work
        self.locks = _stale_locks(waits)
        self.stops = _stops(waits, false_fact)
        self.failures = failures_of(waits, self.blocks)

        # The rows by which a run is judged
        self.stored = self._stored()
        self.expected = self._expected()
        verified = self._verified()
        self.damaged_copies = {copy for copy, is_damaged in verified.items() if is_damaged}
        self.damaged, self.unverified = self._only_copies(verified)
        if false_fact and false_fact.kind in (Unknown.LOADED_PARTS, Unknown.STORED_PARTS):
            self._empty_disk(false_fact.replica)

        self.znodes = ZnodeTranslation(
            table=table,
            paths=self.paths,
            name=self.name,
            structure=self._structure,
            blocks=self.blocks,
            shared_version=self._shared_version,
            versions=self.versions,
            stale_locks=self.locks,
            late_inserts=self._late,
        ).znodes()

    def definition(self, replica: str) -> CreateTable:
        """A replica that is not in the snapshot gets the shared metadata version."""
        # Retrying a long queue is most of the cost of a run.
        settings = {f"max_postpone_time_for_failed_replicated_{each}_ms": "120000" for each in ("fetches", "merges")}
        if replica in self._followers:
            settings["replicated_can_become_leader"] = "0"
        settings["max_bytes_to_merge_at_max_space_in_pool"] = "0"  # placeholders are tiny, so all would be merged
        return replace(self._definition(self.versions.get(replica, self._shared_version)), settings=settings)

    def _definition(self, version: int) -> CreateTable:
        return CreateTable(*self.name, (COLUMN,), self.table.path, "{replica}", COLUMN.name, metadata_version=version)

    def _version(self, replica: Replica) -> int:
        """Return the version of the replica's definition, which its metadata_version znode can misstate."""
        table = self.table
        is_current = not self.waits.queues[replica].alters and all(
            table.node(name).data == table.node(f"replicas/{replica.name}/{name}").data for name in _DEFINITION
        )
        if replica.metadata_version is None or is_current:
            return self._shared_version
        return replica.metadata_version

    def _parts_on_disk(self, replica: Replica) -> set[PartName]:
        if replica.name in self.without_table:
            return set()
        return _disk(self.waits, replica) | self.unregistered[replica.name] | self._late[replica.name]

    def _named_parts(self) -> Iterator[PartName]:
        """Yield every part that an entry, a znode or a disk has. Each needs placeholder rows."""
        for entry in _entries(self.table):
            yield from entry.source_parts
            yield from _made(entry)
        for replica in self.table.replicas:
            yield from replica.registered
            yield from self.disks[replica.name]
            yield from self.detached[replica.name].values()

    def _add_old_detached_parts(self, fact: Fact, known: list[PartName]) -> list[PartName]:
        """Put parts into detached/ whose rows none of the `known` parts has, and return them."""
        older = _strangers(known, fact.subject)
        self.detached.setdefault(fact.replica, {}).update((str(part), part) for part in older)
        return older

    def _rows(self, parts: Iterable[PartName]) -> set[int]:
        return {row for part in set(parts) for row in self.blocks.rows(part)}

    def _stored(self) -> set[int]:
        return self._rows(part for disk in self.disks.values() for part in disk)

    def files_fact(self, kind: Unknown, replica: Replica, parts: Iterable[PartName]) -> Fact:
        """Return the fact that these parts are intact. A name may have the month syntax on the server."""
        names = (name_of(replica.registered.get(part, str(part))) for part in sorted(parts))
        return Fact(kind, replica.name, parts=tuple(names))

    def _verified(self) -> dict[Copy, bool]:
        """Return whether a part is damaged, for those that were read or that the false fact covers."""
        found = {
            (server.name, part): row["is_damaged"]
            for server in self.table.snapshot.servers
            for row in server.verified
            for replica in self.table.replicas
            if (replica.name, replica.table_name) == (server.name, (row["database"], row["table"]))
            and (part := decode_part(row["name"]))
        }
        if (fact := self.false_fact) and fact.parts:
            rows = self._rows(filter(None, map(decode_part, fact.parts)))
            covered = (part for part in self.disks[fact.replica] if rows.issuperset(self.blocks.rows(part)))
            found |= {(fact.replica, part): True for part in covered}
        return found

    def _only_copies(self, verified: dict[Copy, bool]) -> tuple[dict[int, Copy], dict[Copy, set[int]]]:
        damaged: dict[int, Copy] = {}
        usable: dict[int, dict[str, PartName]] = defaultdict(dict)
        for name, parts in self.disks.items():
            # The active part is last.
            for part in sorted(parts, key=lambda stored: (stored.level, stored.mutation, stored)):
                for row in self.blocks.rows(part):
                    if verified.get((name, part)):
                        damaged[row] = name, part
                    else:
                        usable[row][name] = part
        unverified: dict[Copy, set[int]] = defaultdict(set)
        for row, copies in usable.items():
            for copy in (copy for copy in copies.items() if copy not in verified):
                only_here = unverified[copy]  # a copy is listed even if others have all its rows
                if len(copies) == 1:
                    only_here.add(row)
        return {row: copy for row, copy in damaged.items() if row not in usable}, unverified

    def _empty_disk(self, name: str) -> None:
        """Remove all parts from the disk of a replica, and keep their znodes.

        The rows that only a running replica has are no longer expected, since no step could have lost them.
        Nothing checks the disk of a stopped replica, so its rows remain expected.
        """
        replica = next(replica for replica in self.table.replicas if replica.name == name)
        if replica.is_working:
            self.absent[replica.name] = self.disks[replica.name]
        self.disks[replica.name], self.unregistered[replica.name] = set(), set()
        before, self.stored = self.stored, self._stored()
        if replica.is_running:
            self.expected -= before - self.stored

    def _expected(self) -> set[int]:
        """Return the rows that the table should end with.

        For example, r1 has registered all_0_0_0 and all_1_1_0, and its queue has a fetch of all_2_2_0 and a drop of
        all_1_1_0. The rows of blocks 0 and 2 are expected, even if no replica has all_2_2_0.
        """
        # A lost replica has missed entries, which may have dropped its parts.
        current = [replica for replica in self.table.replicas if not replica.is_lost] or self.table.replicas
        pending = [
            decoded
            for replica in current
            for decoded in (*replica.queue, *replica.uncopied)
            if self.waits.cause(replica, decoded).kind != "part-dropped"
        ]
        dropped_at = self._drop_times()
        registered = self._rows(part for replica in current for part in replica.registered)
        # A power loss can undo a drop on the disk.
        on_disk = self._rows(part for replica in current for part in self.disks[replica.name]) - dropped_at.keys()
        promised = self._promised_rows(pending, dropped_at)
        return (registered | on_disk | promised) - self._rows_to_remove(pending)

    def _drop_times(self) -> dict[int, float]:
        """Return the time of the last drop in the log that covers each row."""
        log = self.table.log
        drops = sorted((drop.time, drop.entry.drop_range) for drop in log if drop.entry and drop.entry.drop_range)
        return {row: time for time, part in drops for row in self.blocks.rows(part)}

    def _promised_rows(self, pending: list[DecodedEntry], dropped_at: dict[int, float]) -> set[int]:
        """Return the rows that pending entries add, unless a later entry has dropped them.

        An executed drop can leave older entries behind. After FORGET PARTITION, newer ones reuse its numbers.
        """
        return {
            row
            for decoded in pending
            if decoded.entry
            for row in self._rows(_made(decoded.entry))
            if decoded.time >= dropped_at.get(row, 0)
        }

    def _rows_to_remove(self, pending: list[DecodedEntry]) -> set[int]:
        """Return the rows that a pending entry drops, or whose quorum has failed."""
        parts = [entry.drop_range for entry in _decoded(pending) if entry.drop_range]
        parts += filter(None, map(decode_part, self.waits.failed_quorums))
        return self._rows(parts)


def name_in_model(table: Table) -> TableName:
    """Return the table's name, or make one from its path if the snapshot has none."""
    return table.table_name or (DEFAULT_DATABASE, name_of(table.path))


def _shared_version(waits: Waits) -> int:
    """Return the newest version of the table's definition. A file may lack the stat field that has it."""
    table, stat = waits.table, waits.table.node("metadata").stat
    versions = [stat.version]
    versions += (version for queue in waits.queues.values() for version in queue.alters)
    if not stat.mzxid:
        versions += (replica.metadata_version or 0 for replica in table.replicas)
    return max(versions)


def _stale_locks(waits: Waits) -> list[Lock]:
    """Return the overdue block number locks. The others belong to inserts that are still running."""
    table = waits.table
    return [lock for lock in table.locks if lock_cause(table, lock, waits.stuck_after).verdict is Verdict.STUCK]


def _stops(waits: Waits, false_fact: Fact | None) -> set[tuple[str, Action]]:
    """Return each replica with an action that is stopped on it in this incident."""
    stops = stops_of(waits)
    if false_fact and false_fact.kind is Unknown.OTHER_STOPS:
        stops.update(hidden_stops(waits))
    return stops


def _entries(table: Table) -> list[LogEntry]:
    """Return the entries of the log and of all queues."""
    queued = (decoded for replica in table.replicas for decoded in replica.queue)
    return _decoded((*table.log, *queued))


def _merges(table: Table) -> list[Sequence[PartName]]:
    """Return the sources of each known merge."""
    logged = [entry.source_parts for entry in _entries(table) if entry.type is EntryType.MERGE_PARTS]
    return [*logged, *_unlogged_merges(table)]


def _unlogged_merges(table: Table) -> Iterator[list[PartName]]:
    """Without a log, take the parts of one replica for the sources of a part of another if the row counts agree."""
    if table.path in table.snapshot.nodes:
        return
    disks = [replica.server.active_parts for replica in table.replicas if replica.server]
    for merged, unmerged in permutations(disks, 2):
        candidates = outermost(unmerged)
        for part, row in merged.items():
            sources = candidates.covered_by(part)
            if sum(unmerged[source]["rows"] for source in sources) == row["rows"]:
                yield sources


def _lacks_definition(replica: Replica, false_fact: Fact | None) -> bool:
    is_known = replica.absence is not None and replica.absence.kind == "table-definition-missing"
    return is_known or false_fact == Fact(Unknown.DETACHED_TABLE, replica.name)


def _decoded(entries: Iterable[DecodedEntry]) -> list[LogEntry]:
    return [decoded.entry for decoded in entries if decoded.entry]


def _made(entry: LogEntry) -> list[PartName]:
    """Return the parts with rows that the entry adds."""
    return [part for part in entry.virtual_parts if part != entry.drop_range and not part.is_fake_drop_range]


def _followers(table: Table) -> set[str]:
    """Return the replicas that may not lead. Old ClickHouse elects one leader, and the others forward statements."""
    election = table.node("leader_election")
    if election.gap or any(table.node(f"leader_election/{name}").stat.ephemeral_owner for name in election.children):
        return set()
    return {
        each.name
        for each in table.replicas
        if each.is_working and each.server and not each.server.status["is_leader"]
    }


def _strangers(parts: Iterable[PartName], partition: str) -> list[PartName]:
    """Return a part that overlaps none of `parts`, in the partition or, for "", in each of theirs."""
    ends = {partition: 0} if partition else {}
    for part in parts:
        if partition in ("", part.partition_id):
            ends[part.partition_id] = max(ends.get(part.partition_id, 0), part.max_block, part.mutation)
    return [PartName.inserted(name, end + 1) for name, end in (ends or {"all": 0}).items()]


def _late_inserts(table: Table, replica: Replica) -> set[PartName]:
    """Return the parts that the replica committed after its parts were listed, and before the log was read.

    One transaction creates the log entry and the part's znode, so their zxids give the order of events.
    """
    listed_at = table.node(f"replicas/{replica.name}/parts").stat.pzxid

    def is_late(entry: DecodedEntry) -> bool:
        if created := table.node(f"log/{entry.znode}").stat.czxid:
            return created > listed_at and table.age(entry.time) < STUCK_AFTER_SECONDS
        return entry.time >= table.snapshot.time and not table.snapshot.is_time_estimated

    own = (entry for entry in _decoded(filter(is_late, replica.uncopied)) if entry.source_replica == replica.name)
    added = (part for each in own if each.type not in MERGE_TYPES for part in _made(each))
    return {part for part in added if not replica.has(part)} if replica.is_working else set()


def _disk(waits: Waits, replica: Replica) -> set[PartName]:
    """Without the server's rows, a replica has the parts that it has registered."""
    if replica.server and replica.server.parts is not None and not replica.is_working:
        return set(replica.server.parts)  # nothing changes between the reads
    if replica.on_disk is not None:
        return {part for part in replica.registered if replica.on_disk.containing(part)}
    absent = PartSet(waits.disks[replica].absent)
    return {part for part in replica.registered if not absent.containing(part)}


def _unregistered(waits: Waits, replica: Replica) -> set[PartName]:
    """Return the active parts without a znode, from system.parts or from the exceptions of entries."""
    causes = ((each.entry, waits.cause(replica, each)) for each in replica.queue)
    failing = (entry.new_part for entry, cause in causes if entry and cause.kind in ON_DISK and not cause.chain)
    return waits.disks[replica].unregistered | set(filter(None, failing))


def _detached(replica: Replica) -> Iterator[tuple[str, PartName]]:
    for row in (replica.server and replica.server.detached) or ():
        reason, part = decode_detached(row["name"])
        if part:
            yield row["name"] if reason or "_try" in row["name"] else str(part), part  # without the month syntax
        elif "/" not in row["name"] and (part := DetachedName.parse(row["name"]).part):
            yield row["name"], part
