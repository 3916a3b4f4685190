"""A replicated table as the inspector sees it. Times are Unix seconds, and None means unknown."""

from __future__ import annotations

import hashlib
from bisect import bisect_left
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property

from clickhouse_sim.inspector.model.entries import DecodedEntry, decode_part
from clickhouse_sim.inspector.sources.capture import ID_DIRECTORIES
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import Node, Row, ServerReport, Snapshot
from clickhouse_sim.inspector.syntax import settings_of, unquoted
from replica.api.errors import ClickHouseError
from replica.protocol.mutation_entry import MutationEntry
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.protocol.znodes import Host
from replica.replication.quorum.status import QuorumStatus

_MOST_DIGITS = 20  # of a UInt64
_OLD_CHECKSUMS = b"checksums format version: 5\n"


@dataclass(slots=True)
class ServerState:
    """One replica's rows in its server's system tables. `running` is keyed by the resulting part.

    `parts` has the rows of system.parts (`active`, `rows`), and `detached` those of system.detached_parts (`name`,
    `partition_id`, `reason`). Each is None if it was not read, which says nothing about the disk.
    `definition` is the row of system.tables, and `defaults` are the server's values of table settings.
    """

    server: str
    status: Row
    queue: dict[str, Row] = field(default_factory=dict)
    mutations: dict[str, Row] = field(default_factory=dict)
    running: dict[str, Row] = field(default_factory=dict)
    parts: dict[PartName, Row] | None = None
    detached: list[Row] | None = None
    definition: Row | None = None
    defaults: dict[str, str] = field(default_factory=dict)
    active_parts: dict[PartName, Row] = field(default_factory=dict)
    column_types: dict[str, set[str]] = field(default_factory=dict)  # in the active parts, if they were read
    metrics: dict[str, int] = field(default_factory=dict)  # of the whole server

    @property
    def table_name(self) -> TableName:
        return self.status["database"], self.status["table"]

    @property
    def replica(self) -> str:
        return str(self.status["replica_name"])

    @property
    def error(self) -> str:
        """Why the table is read-only. A server never clears last_queue_update_exception, so that is not first."""
        status = self.status
        return str(status["zookeeper_exception"] or status["last_queue_update_exception"] or status["load_error"])

    def setting(self, name: str) -> int | None:
        """Return the effective value of a numeric table setting."""
        if self.definition and name in settings_of(self.definition["create_table_query"]):
            return own_setting(self.definition, name)  # None if it is a string, which a snapshot hides
        default = self.defaults.get(name, "")
        return int(default) if default.isdecimal() else None


def own_setting(definition: Row | None, name: str) -> int | None:
    """Return a number from the SETTINGS clause in a row of system.tables."""
    value = unquoted(settings_of(definition["create_table_query"]).get(name, "")) if definition else ""
    return int(value) if value.isdecimal() and len(value) <= _MOST_DIGITS else None


@dataclass(frozen=True, slots=True)
class Absence:
    """Why an inactive replica's server is not taken to be down: a kind such as table-dropped, and a sentence."""

    kind: str
    evidence: str


@dataclass(slots=True, eq=False)
class Replica:
    """`registered` maps all parts to their znode paths, including outdated ones; `parts` has the active ones.

    `uncopied` are the log entries from `log_pointer` on. `is_complete` is false if any of this could not be read.
    `on_disk` has the parts of a stopped replica, if its disk was read and it will attach the table. `report` is that
    of its server if the server responds without the table. With `has_other_keeper`, its server has left these
    znodes behind, and what it reports cannot be compared with them.
    """

    name: str
    path: str
    table_name: TableName | None = None
    is_active: bool | None = None
    is_lost: bool = False
    is_detached: bool = False
    absence: Absence | None = None
    session: int = 0
    log_pointer: int | None = None
    mutation_pointer: str | None = None
    metadata_version: int | None = None
    queue: list[DecodedEntry] = field(default_factory=list)
    uncopied: list[DecodedEntry] = field(default_factory=list)
    registered: dict[PartName, str] = field(default_factory=dict)
    parts: PartSet = field(default_factory=PartSet)
    intersections: list[tuple[PartName, PartName]] = field(default_factory=list)
    is_complete: bool = True
    server: ServerState | None = None
    on_disk: PartSet | None = None
    report: ServerReport | None = None
    has_other_keeper: bool = False

    @property
    def is_running(self) -> bool:
        """Whether its server is known to run, even if the table is read-only or detached."""
        return bool(self.is_active or self.server or self.is_detached)

    @property
    def is_working(self) -> bool:
        is_readonly = self.server and self.server.status["is_readonly"]
        return bool(self.is_active) and not self.is_lost and not is_readonly

    def has(self, part: PartName) -> bool:
        return part in self.registered or self.parts.containing(part) is not None

    def has_finished(self, mutation: Mutation) -> bool:
        is_reported_done = bool(self.server and self.server.mutations.get(mutation.id, {}).get("is_done"))
        return is_reported_done or mutation.id <= (self.mutation_pointer or "")

    def reported(self, entry: DecodedEntry) -> Row | None:
        """Return the entry's row in system.replication_queue."""
        return self.server.queue.get(entry.znode) if self.server else None


@dataclass(frozen=True, slots=True)
class Mutation:
    id: str
    entry: MutationEntry
    time: float


@dataclass(frozen=True, slots=True)
class Lock:
    """An allocated block number that is not committed yet."""

    path: str
    partition: str
    number: int
    session: int
    time: float


@dataclass(frozen=True, slots=True)
class Quorum:
    status: QuorumStatus
    is_sequential: bool
    time: float


@dataclass
class Table:
    """One shard of a table. `gaps` has the paths that could not be read or decoded, each with the reason.

    `missing` has the paths that should exist and do not. `log` has only the entries that were read.
    `later_entries` has the paths of those that need parts newer than the snapshot's. No replica waits for them.
    """

    path: str
    snapshot: Snapshot
    replicas: list[Replica] = field(default_factory=list)
    log: list[DecodedEntry] = field(default_factory=list)
    mutations: list[Mutation] = field(default_factory=list)
    locks: list[Lock] = field(default_factory=list)
    quorums: list[Quorum] = field(default_factory=list)
    gaps: dict[str, str] = field(default_factory=dict)
    missing: list[str] = field(default_factory=list)
    later_entries: set[str] = field(default_factory=set)

    @property
    def table_name(self) -> TableName | None:
        return next((replica.table_name for replica in self.replicas if replica.table_name), None)

    @property
    def name(self) -> str:
        return ".".join(self.table_name or [self.path])

    @property
    def is_complete(self) -> bool:
        return not self.node("replicas").gap and all(replica.is_complete for replica in self.replicas)

    @cached_property
    def drops(self) -> list[DecodedEntry]:
        """The entries that remove parts, in the log and in any queue."""
        entries = (*self.log, *(entry for replica in self.replicas for entry in replica.queue))
        return [each for each in entries if each.entry and each.entry.drop_range]

    def node(self, relative_path: str) -> Node:
        """Return an empty node for a znode that does not exist."""
        return self.snapshot.node(f"{self.path.rstrip('/')}/{relative_path}") or Node()

    def is_queue_known(self, replica: Replica) -> bool:
        """Whether the replica's queue exists, and the text of each entry was read."""
        queue = self.snapshot.node(f"{replica.path}/queue")
        if queue is None or queue.gap:
            return False
        return all(self.snapshot.nodes[f"{replica.path}/queue/{name}"].data is not None for name in queue.children)

    def age(self, time: float) -> float:
        return max(0, self.snapshot.time - time)

    def next_block(self, partition: str) -> int | None:
        """Return the partition's first block number that was not allocated."""
        node = self.node(f"block_numbers/{partition}")
        return None if node.data is None else node.next_number

    def never_allocated(self, part: PartName) -> bool:
        """Whether these znodes have not given out a number that the part has, as a block or as a mutation."""
        partition = part.partition_id
        exists = self.snapshot.node(f"{self.path.rstrip('/')}/block_numbers/{partition}") is not None
        end = self.next_block(partition) if exists else 0
        if end is None or max(part.max_block, part.mutation) < end:
            return False
        # After a conversion from ZooKeeper to Keeper, the stat can give a number that is too low.
        registered = (other for replica in self.replicas for other in replica.parts.in_partition(partition)[-1:])
        return all(other.max_block < end for other in registered)

    @cached_property
    def insert_times(self) -> dict[PartName, float]:
        """When the parts of recent inserts were committed, by the deduplication ids that were read.

        Without an id, it is when the first working replica registered the part, if all of them still have its znode.
        """
        times = {}
        working = [replica for replica in self.replicas if replica.is_working]
        for part in {part for replica in working for part in replica.registered}:
            paths = [replica.registered[part] for replica in working if part in replica.registered]
            if len(paths) == len(working) and not (part.level or part.mutation):
                times[part] = min(self.snapshot.nodes[path].stat.ctime for path in paths) / 1000
        for directory in ID_DIRECTORIES:
            for name in self.node(directory).children:
                node = self.node(f"{directory}/{name}")
                if inserted := decode_part(node.text):
                    times[inserted] = node.stat.ctime / 1000
        return times

    def changed(self, replica: Replica) -> list[str]:
        """Return `Snapshot.changed` relative to the replica, where "" stands for the replica itself."""
        paths, root = self.snapshot.changed or [], replica.path
        near = paths[bisect_left(paths, root) : bisect_left(paths, f"{root}0")]  # "0" follows "/"
        return [path[len(root) + 1 :] for path in near if f"{path}/".startswith(f"{root}/")]

    def host(self, replica: Replica) -> Host | None:
        with suppress(ClickHouseError):
            return Host.parse(self.node(f"replicas/{replica.name}/host").text)
        return None

    def is_chsim(self, replica: Replica) -> bool:
        """A ClickHouse replica on the same ZooKeeper can have the name of a local member."""
        return "scheme: http" not in self.node(f"replicas/{replica.name}/host").text

    def part_header(self, path: str) -> bytes | None:
        """Without use_minimalistic_part_header_in_zookeeper, the same fields are in two child znodes."""
        nodes = self.snapshot.nodes
        if nodes[path].data:
            return nodes[path].data
        columns, sums = (nodes.get(f"{path}/{name}", Node()).data for name in ("columns", "checksums"))
        if not (columns and sums):
            return None
        digest = hashlib.blake2b(columns, digest_size=16).digest()
        return b"part header format version: 1\n" + digest + sums.removeprefix(_OLD_CHECKSUMS)

    def identical_parts(self) -> list[tuple[PartName, PartName]]:
        """Return pairs of parts of one partition with equal checksums. ATTACH deduplicates the second of each."""
        first: dict[tuple[str, bytes], PartName] = {}
        pairs = set()
        for replica in self.replicas:
            for part in replica.parts:
                header = self.part_header(replica.registered[part])
                if header and (other := first.setdefault((part.partition_id, header), part)).is_disjoint(part):
                    pairs.add((other, part))
        return sorted(pairs)

    def holders(self, part: PartName) -> list[Replica]:
        return [replica for replica in self.replicas if replica.has(part)]
