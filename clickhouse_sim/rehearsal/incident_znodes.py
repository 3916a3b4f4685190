"""The znodes of a real table, translated into those of a table of placeholders."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import NamedTuple

from clickhouse_sim.inspector.diagnosis.facts.rebuilt_queue import with_full_range
from clickhouse_sim.inspector.model.entries import decode_part
from clickhouse_sim.inspector.model.table import Lock, Table
from clickhouse_sim.inspector.sources.capture import ID_DIRECTORIES
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import child_of, name_of, parent_of
from clickhouse_sim.rehearsal.blocks import Blocks
from clickhouse_sim.simulation.world.clock import EPOCH
from coordinator.api import Create
from coordinator.core.tree import Node, Tree
from replica.definition.metadata.table_structure import TableStructure
from replica.protocol.log_entry import AlterMetadata, LogEntry, MergeType
from replica.protocol.part_name import PartName
from replica.protocol.znodes import Host, ReplicaContents, TableZnodes, table_creation

_EMPTY = Tree().nodes()["/"]._replace(data=b"")
_NO_CHANGE = "DELETE WHERE 0"
# Their children describe the real rows and columns, or belong to sessions and features that are not simulated.
_EMPTIED = (*ID_DIRECTORIES, "leader_election", "zero_copy_s3", "zero_copy_hdfs", "temp")


class _Copied(NamedTuple):
    """A znode to copy. The paths differ for a part whose real name has the month syntax."""

    real_path: str
    path: str
    data: bytes


@dataclass(frozen=True, slots=True)
class ZnodeTranslation:
    """Replaces what refers to the real columns, rows and addresses, and keeps the rest.

    For example, a mutation keeps its id, block numbers and age, but its command becomes `DELETE WHERE 0`. The znode
    of a part gets the checksums of its placeholder.
    """

    table: Table
    paths: TableZnodes
    name: TableName  # in the model
    structure: TableStructure  # of the placeholders
    blocks: Blocks
    shared_version: int  # of the table's definition
    versions: Mapping[str, int]  # of each replica's definition
    stale_locks: Collection[Lock]  # the other locks are left out
    late_inserts: Mapping[str, Collection[PartName]]  # by replica; the snapshot lacks their znodes

    def znodes(self) -> dict[str, Node]:
        """Return the model's znodes by path."""
        table = self.table
        znodes = dict(self._copied()) if table.path in table.snapshot.nodes else {}
        for replica, parts in self.late_inserts.items():
            for part in parts:
                znodes[self.paths.replica(replica).part(str(part))] = _EMPTY._replace(data=self._header(part))
        if znodes:
            self._add_optional(znodes)
        for member in table.replicas:  # DROP TABLE would leave the znodes of a replica that another server created
            znodes.pop(self.paths.replica(member.name).creator_info, None)
        return znodes

    def _copied(self) -> Iterator[tuple[str, Node]]:
        """Yield the table's ancestors and subtree, parents first. Ages, versions and sequence counters are kept."""
        ancestor = self.table.path
        while (ancestor := parent_of(ancestor)) != "/":
            yield ancestor, _EMPTY
        nodes = self.table.snapshot.nodes
        counters = self._block_counters()
        for real_path, path, data in self._subtree():
            node, stat = nodes[real_path], nodes[real_path].stat
            creates = max(node.next_number, counters.pop(path, 0))
            ctime, mtime = (round(self._time(millis / 1000) * 1000) for millis in (stat.ctime, stat.mtime))
            version = self.shared_version if path == self.paths.metadata else stat.version
            yield path, _EMPTY._replace(data=data, ctime=ctime, mtime=mtime, version=version, creates=creates)
        if self.paths.block_numbers in nodes:  # the counters that are left belong to partitions without a znode
            for path, creates in counters.items():
                yield path, _EMPTY._replace(creates=creates)

    def _subtree(self) -> Iterator[_Copied]:
        """Yield the znodes to copy, breadth first. Ephemeral ones are left to the simulated sessions."""
        table = self.table
        values = dict(self._values())
        part_folders = {f"{replica.path}/parts" for replica in table.replicas}
        skipped = {lock.path for lock in table.locks if lock not in self.stale_locks} | {self.paths.column_ids}
        skipped |= table.later_entries
        pending = [table.path]
        for path in pending:
            node, parent = table.snapshot.nodes[path], parent_of(path)
            data = values.get(path, node.data)
            is_unread_entry = data is None and parent == self.paths.log
            if node.stat.ephemeral_owner or path in skipped or is_unread_entry:
                continue
            if parent in part_folders and (part := decode_part(name_of(path))):
                yield _Copied(path, child_of(parent, str(part)), self._header(part))
                continue
            yield _Copied(path, path, data or b"")
            if path.removeprefix(f"{table.path}/") not in _EMPTIED:
                pending += (child_of(path, name) for name in node.children)

    def _add_optional(self, znodes: dict[str, Node]) -> None:
        """Add the znodes that an old ClickHouse release lacks, and that a current one creates when it starts."""
        for replica, version in self.versions.items():
            contents = ReplicaContents(self.structure.metadata_text, self.structure.columns_text, version, False, "")
            for request in table_creation(self.paths, self.paths.replica(replica), contents):
                if (
                    isinstance(request, Create)
                    and request.path not in self.table.missing
                    and parent_of(request.path) in znodes
                ):
                    znodes.setdefault(request.path, _EMPTY._replace(data=request.data))

    def _block_counters(self) -> dict[str, int]:
        """Return the lowest unused block number for the znode of each partition.

        A file without stat fields does not show the counters, which must not give out a number again.
        """
        used = [(partition, last) for partition, _, last in self.blocks.ranges]
        used += (number for mutation in self.table.mutations for number in mutation.entry.block_numbers.items())
        return {self.paths.partition(partition): last + 1 for partition, last in sorted(used)}

    def _values(self) -> Iterator[tuple[str, bytes]]:
        """Yield the znodes whose values refer to the real columns, parts or addresses, with their new values."""
        table, paths = self.table, self.paths
        for root in (paths.root, *(replica.path for replica in table.replicas)):
            yield f"{root}/metadata", self.structure.metadata_text.encode()
            yield f"{root}/columns", self.structure.columns_text.encode()
        for mutation in table.mutations:
            entry = replace(mutation.entry, commands=_NO_CHANGE, create_time=int(self._time(mutation.time)))
            yield paths.mutation(mutation.id), entry.to_znode()
        queues = {paths.replica(replica.name).queue: replica.queue for replica in table.replicas}
        queues[paths.log] = table.log
        for folder, queue in queues.items():
            for decoded in queue:
                if decoded.entry:
                    yield f"{folder}/{decoded.znode}", self._entry(decoded.entry, decoded.time)
        for replica in table.replicas:
            yield paths.replica(replica.name).host, Host(replica.name, 9009, 9000, *self.name).to_text().encode()

    def _entry(self, entry: LogEntry, time: float) -> bytes:
        """Return the text of a log entry without the options that need the real columns."""
        plain = replace(
            with_full_range(entry), create_time=int(self._time(time)), deduplicate=False, deduplicate_by_columns=()
        )
        plain = replace(plain, cleanup=False, new_part_uuid="")
        if entry.merge_type is not MergeType.REGULAR:
            plain = replace(plain, merge_type=MergeType.TTL_DELETE)
        if alter := entry.alter_metadata:
            texts = self.structure.columns_text, self.structure.metadata_text
            plain = replace(plain, alter_metadata=AlterMetadata(alter.have_mutation, *texts))
        return plain.to_text().encode()

    def _header(self, part: PartName) -> bytes:
        return self.blocks.image(part).header.to_bytes()

    def _time(self, real: float) -> float:
        """Return the simulated time with the same age. A run starts at `EPOCH`."""
        return max(1, EPOCH - self.table.age(real))
