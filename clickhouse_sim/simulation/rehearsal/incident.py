"""One table of a snapshot, translated into the znodes and disks of a table of placeholders."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import permutations

from clickhouse_sim.inspector.diagnosis.causes import STUCK_AFTER_SECONDS, Verdict
from clickhouse_sim.inspector.diagnosis.mutations import lock_cause
from clickhouse_sim.inspector.diagnosis.rebuilt_queue import with_full_range
from clickhouse_sim.inspector.diagnosis.waits import Waits
from clickhouse_sim.inspector.model.entries import DecodedEntry, decode_detached, decode_part, outermost
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.sources.capture import ID_DIRECTORIES
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import child_of, name_of, parent_of
from clickhouse_sim.simulation.rehearsal.blocks import COLUMN, Blocks
from clickhouse_sim.simulation.rehearsal.facts import Fact, Unknown
from clickhouse_sim.simulation.rehearsal.obstacles import ON_DISK, failures_of, hidden_stops, stops_of
from clickhouse_sim.simulation.world.clock import EPOCH
from coordinator.api import Create
from coordinator.core.tree import Node, Tree
from replica.api.commands import CreateTable
from replica.metadata.table_structure import TableStructure
from replica.protocol.log_entry import MERGE_TYPES, AlterMetadata, EntryType, LogEntry, MergeType
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.protocol.znodes import Host, ReplicaContents, TableZnodes, table_creation
from replica.service.registry import DEFAULT_DATABASE
from replica.storage.detached import DetachedName

Copy = tuple[str, PartName]
"""A replica and one of its parts."""

_DEFINITION = ("columns", "metadata")
_EMPTY = Tree().nodes()["/"]._replace(data=b"")
_NO_CHANGE = "DELETE WHERE 0"
# Their children describe the real rows and columns, or belong to sessions and features that are not simulated.
_EMPTIED = (*ID_DIRECTORIES, "leader_election", "zero_copy_s3", "zero_copy_hdfs", "temp")


class Incident:
    """The starting state of every run. It is never modified.

    `expected` has the rows that the table should end with: those of the active parts and of the pending entries,
    except what an entry drops or a quorum has rejected. `stored` has the rows that some replica has in its table.
    `damaged` has the rows that are only in damaged parts, each with one such replica and part. `damaged_copies` are
    all parts that are known or taken to be damaged. `unverified` has the active parts whose files were not read, each
    with the rows that no other replica has. The servers of the replicas `without_table` have empty disks.
    """

    def __init__(self, waits: Waits, other_parts: Iterable[PartName] = (), false_fact: Fact | None = None) -> None:
        """`other_parts` are named by statements, and may come from a backup. `false_fact` is taken to be false."""
        self.waits = waits
        self.false_fact = false_fact
        self.table = table = waits.table
        self.paths = TableZnodes(table.path)
        self.name = name_in_model(table)
        self._followers = _followers(table)
        self._late = {replica.name: _late_inserts(table, replica) for replica in table.replicas}
        # A file may lack the stat fields.
        alters = (version for queue in waits.queues.values() for version in queue.alters)
        versions = (each.metadata_version or 0 for each in table.replicas if not table.node("metadata").stat.mzxid)
        self._shared_version = max([table.node("metadata").stat.version, *alters, *versions])
        self.versions = {each.name: self._version(each) for each in table.replicas}
        self._structure = TableStructure.from_definition(self._definition(min(self.versions.values(), default=0)))
        self.unregistered = {each.name: _unregistered(waits, each) for each in table.replicas}
        self.disks = {
            each.name: _disk(waits, each) | self.unregistered[each.name] | self._late[each.name]
            for each in table.replicas
        }
        self.without_table = {each.name for each in table.replicas if _lacks_definition(each, false_fact)}
        self.disks |= {name: set() for name in self.without_table}
        self.detached = {each.name: dict(_detached(each)) for each in table.replicas}
        self.locks = [
            each for each in table.locks if lock_cause(table, each, waits.stuck_after).verdict is Verdict.STUCK
        ]
        entries = _decoded(each for queue in (table.log, *(each.queue for each in table.replicas)) for each in queue)
        named = [*other_parts, *(part for entry in entries for part in (*entry.source_parts, *_made(entry)))]
        for each in table.replicas:
            named += (*each.registered, *self.disks[each.name], *self.detached[each.name].values())
        if false_fact and false_fact.kind is Unknown.OLD_DETACHED_PARTS:
            older = _strangers(named, false_fact.subject)
            self.detached.setdefault(false_fact.replica, {}).update((str(part), part) for part in older)
            named += older
        merges = [entry.source_parts for entry in entries if entry.type is EntryType.MERGE_PARTS]
        self.blocks = Blocks(named, [*merges, *_unlogged_merges(table)], self._structure.schema)
        self.stops = stops_of(self.waits)
        if false_fact and false_fact.kind is Unknown.OTHER_STOPS:
            self.stops.update(hidden_stops(waits))
        self.failures = failures_of(self.waits, self.blocks)
        self.absent = {replica.name: waits.disks[replica].absent for replica in table.replicas}
        self.stored = self._stored()
        self.expected = self._expected()
        verified = self._verified()
        self.damaged_copies = {copy for copy, is_damaged in verified.items() if is_damaged}
        self.damaged, self.unverified = self._only_copies(verified)
        if false_fact and false_fact.kind in (Unknown.LOADED_PARTS, Unknown.STORED_PARTS):
            self._empty_disk(next(replica for replica in table.replicas if replica.name == false_fact.replica))
        self.znodes = dict(self._znodes()) if table.path in table.snapshot.nodes else {}
        for name, part in ((name, part) for name, parts in self._late.items() for part in parts):
            header = self.blocks.image(part).header.to_bytes()
            self.znodes[self.paths.replica(name).part(str(part))] = _EMPTY._replace(data=header)
        if self.znodes:
            self._add_optional_znodes()
        for member in table.replicas:  # DROP TABLE would leave the znodes of a replica that another server created
            self.znodes.pop(self.paths.replica(member.name).creator_info, None)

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
                unverified[copy].update([row] if len(copies) == 1 else [])
        return {row: copy for row, copy in damaged.items() if row not in usable}, unverified

    def _empty_disk(self, replica: Replica) -> None:
        """A running replica answers for the rows that only it has: without them, no step could be the cause.

        Nothing checks the disk of a stopped replica, so its rows remain expected.
        """
        if replica.is_working:
            self.absent[replica.name] = self.disks[replica.name]
        self.disks[replica.name], self.unregistered[replica.name] = set(), set()
        before, self.stored = self.stored, self._stored()
        if replica.is_running:
            self.expected -= before - self.stored

    def _expected(self) -> set[int]:
        # A lost replica has missed entries, which may have dropped its parts.
        current = [each for each in self.table.replicas if not each.is_lost] or self.table.replicas
        pending = [
            entry
            for each in current
            for entry in (*each.queue, *each.uncopied)
            if self.waits.cause(each, entry).kind != "part-dropped"
        ]
        # An executed drop can leave older entries behind. After FORGET PARTITION, newer ones reuse its numbers.
        drops = sorted(
            (each.time, each.entry.drop_range) for each in self.table.log if each.entry and each.entry.drop_range
        )
        dropped_at = {row: time for time, part in drops for row in self.blocks.rows(part)}
        promised = {
            row
            for each in pending
            for row in self._rows(_made(each.entry) if each.entry else ())
            if each.time >= dropped_at.get(row, 0)
        }
        kept = self._rows(part for each in current for part in each.registered)
        # A power loss can undo a drop on the disk.
        kept |= self._rows(part for each in current for part in self.disks[each.name]) - dropped_at.keys()
        dropped = [entry.drop_range for entry in _decoded(pending) if entry.drop_range]
        dropped += filter(None, map(decode_part, self.waits.failed_quorums))
        return (kept | promised) - self._rows(dropped)

    def _znodes(self) -> Iterator[tuple[str, Node]]:
        """Ages, versions and sequence counters are kept. Ephemeral znodes are left to the simulated sessions."""
        table, nodes = self.table, self.table.snapshot.nodes
        values = dict(self._values())
        parts = {each.path + "/parts" for each in table.replicas}
        skipped = {each.path for each in table.locks if each not in self.locks} | {self.paths.column_ids}
        ancestor = table.path
        while (ancestor := parent_of(ancestor)) != "/":
            yield ancestor, _EMPTY
        counters = self._block_counters()
        paths = [table.path]
        for path in paths:
            node, stat = nodes[path], nodes[path].stat
            data = values.get(path, node.data)
            if stat.ephemeral_owner or path in skipped or (data is None and parent_of(path) == self.paths.log):
                continue
            if parent_of(path) in parts and (part := decode_part(name_of(path))):
                path, data = child_of(parent_of(path), str(part)), self.blocks.image(part).header.to_bytes()
            elif path.removeprefix(f"{table.path}/") not in _EMPTIED:
                paths += (child_of(path, name) for name in node.children)
            numbers = (int(name[-10:]) + 1 for name in node.children if _is_sequential(name))
            creates = max((stat.cversion + stat.num_children) // 2, counters.pop(path, 0), *numbers)
            ctime, mtime = (round(self._time(each / 1000) * 1000) for each in (stat.ctime, stat.mtime))
            yield (
                path,
                _EMPTY._replace(
                    data=data or b"",
                    ctime=ctime,
                    mtime=mtime,
                    version=self._shared_version if path == self.paths.metadata else stat.version,
                    creates=creates,
                ),
            )
        if self.paths.block_numbers in nodes:
            yield from ((path, _EMPTY._replace(creates=creates)) for path, creates in counters.items())

    def _add_optional_znodes(self) -> None:
        """Add the znodes that an old release lacks, and that a current one creates when it starts."""
        for name, version in self.versions.items():
            contents = ReplicaContents(
                self._structure.metadata_text, self._structure.columns_text, version, False, ""
            )
            for each in table_creation(self.paths, self.paths.replica(name), contents):
                if (
                    isinstance(each, Create)
                    and each.path not in self.table.missing
                    and parent_of(each.path) in self.znodes
                ):
                    self.znodes.setdefault(each.path, _EMPTY._replace(data=each.data))

    def _block_counters(self) -> dict[str, int]:
        """A file without stat fields does not show the counters, which must not give out a number again."""
        used = [(partition, last) for partition, _, last in self.blocks.ranges]
        used += (number for each in self.table.mutations for number in each.entry.block_numbers.items())
        return {self.paths.partition(partition): last + 1 for partition, last in sorted(used)}

    def _values(self) -> Iterator[tuple[str, bytes]]:
        """Yield the znodes whose values refer to the real columns, parts or addresses, with their new values."""
        table, paths = self.table, self.paths
        for root in (paths.root, *(each.path for each in table.replicas)):
            yield f"{root}/metadata", self._structure.metadata_text.encode()
            yield f"{root}/columns", self._structure.columns_text.encode()
        for each in table.mutations:
            entry = replace(each.entry, commands=_NO_CHANGE, create_time=int(self._time(each.time)))
            yield paths.mutation(each.id), entry.to_znode()
        queues = {paths.replica(each.name).queue: each.queue for each in table.replicas} | {paths.log: table.log}
        for folder, queue in queues.items():
            yield from (
                (f"{folder}/{each.znode}", self._entry(each.entry, each.time)) for each in queue if each.entry
            )
        for replica in table.replicas:
            yield paths.replica(replica.name).host, Host(replica.name, 9009, 9000, *self.name).to_text().encode()

    def _entry(self, entry: LogEntry, time: float) -> bytes:
        plain = replace(
            with_full_range(entry), create_time=int(self._time(time)), deduplicate=False, deduplicate_by_columns=()
        )
        plain = replace(plain, cleanup=False, new_part_uuid="")
        if entry.merge_type is not MergeType.REGULAR:
            plain = replace(plain, merge_type=MergeType.TTL_DELETE)
        if alter := entry.alter_metadata:
            texts = self._structure.columns_text, self._structure.metadata_text
            plain = replace(plain, alter_metadata=AlterMetadata(alter.have_mutation, *texts))
        return plain.to_text().encode()

    def _time(self, real: float) -> float:
        return max(1, EPOCH - self.table.age(real))


def name_in_model(table: Table) -> TableName:
    """Return the table's name, or make one from its path if the snapshot has none."""
    return table.table_name or (DEFAULT_DATABASE, name_of(table.path))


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
    return [each.entry for each in entries if each.entry]


def _made(entry: LogEntry) -> list[PartName]:
    """Return the parts with rows that the entry adds."""
    return [part for part in entry.virtual_parts if part != entry.drop_range and not part.is_fake_drop_range]


def _is_sequential(name: str) -> bool:
    return len(name) >= 10 and name[-10:].isascii() and name[-10:].isdigit()


def _followers(table: Table) -> set[str]:
    """Return the replicas that may not lead. Old releases elect one leader, and the others forward statements."""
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
            yield row["name"] if reason else str(part), part  # without the month syntax
        elif "/" not in row["name"] and (part := DetachedName.parse(row["name"]).part):
            yield row["name"], part
