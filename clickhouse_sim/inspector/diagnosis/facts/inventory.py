"""The parts of each replicated table on each server, with what is proven about their rows."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from clickhouse_sim.inspector.diagnosis.facts.disks import has_unlisted_parts, has_unlisted_rows, unregistered_parts
from clickhouse_sim.inspector.diagnosis.facts.missing_parts import shows_drop
from clickhouse_sim.inspector.diagnosis.facts.parts import Part, Rows
from clickhouse_sim.inspector.diagnosis.facts.rebuilt_queue import RebuiltQueue
from clickhouse_sim.inspector.model.entries import decode_detached, outermost
from clickhouse_sim.inspector.model.hosts import Layout, host_of, labels, replica_name, responding, table_names
from clickhouse_sim.inspector.model.ownership import is_taken_by_mistake
from clickhouse_sim.inspector.model.servers import server_states
from clickhouse_sim.inspector.model.shards import SendQueue, all_send_queues
from clickhouse_sim.inspector.model.table import Replica, ServerState, Table
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import Row, Snapshot
from clickhouse_sim.inspector.sources.system_tables import PART_HASH, unix_time
from replica.protocol.part_name import PartName


@dataclass(eq=False)
class Holding:
    """What one server has of one table. The holdings of one `path` replicate to each other, or once did.

    `label` is what the steps call the server. `replica` has its znodes, if there are any, and `state` its rows of
    system tables. `proof` says how far the names and checksums of the group can be trusted.
    """

    server: str
    label: str
    name: TableName
    path: str
    state: ServerState | None = None
    table: Table | None = None
    replica: Replica | None = None
    proof: _Proof = field(init=False)

    @property
    def replica_name(self) -> str:
        return self.replica.name if self.replica else self.state.replica if self.state else ""

    @property
    def listing(self) -> dict[PartName, Row]:
        return (self.state.parts if self.state else None) or {}

    @property
    def is_working(self) -> bool:
        return bool(self.replica and self.replica.is_working)

    @property
    def is_taken(self) -> bool:
        """Whether another server uses the replica's znodes, so that the unregistered parts are on that one."""
        return bool(self.replica and self.replica.server and self.replica.server.server != self.server)

    @property
    def is_listed(self) -> bool:
        """Whether `active` has every part on the disk."""
        if self.replica:
            return not has_unlisted_parts(self.replica)
        return bool(self.state and self.proof.has_read(self.server) and not has_unlisted_rows(self.state, ()))

    @property
    def rows(self) -> int:
        return sum(part.rows or 0 for part in self.active)

    @property
    def keeps_rows(self) -> bool:
        """Whether count() stays the sum of the parts' rows, which merges, TTL and lightweight deletes can lower."""
        row = self.state.definition if self.state else None
        is_plain = row and row["engine"] == "ReplicatedMergeTree" and " TTL " not in row["create_table_query"]
        return bool(is_plain) and not any(part["has_lightweight_delete"] for part in self.listing.values())

    @cached_property
    def queue(self) -> RebuiltQueue | None:
        return RebuiltQueue(self.replica, self.table.snapshot.time) if self.replica and self.table else None

    @cached_property
    def active(self) -> tuple[Part, ...]:
        """The parts in the order of their names. If the disk was not read, those that the znodes have registered."""
        if self.replica and not (self.state and self.state.parts is not None):
            names = sorted({*self.replica.parts, *self._unregistered_names})
            return tuple(Part(name, self.proof.is_numbered(self, name)) for name in names)
        active = outermost(name for name, row in self.listing.items() if row["active"])
        sources = defaultdict(list)
        for name in (name for name, row in self.listing.items() if not row["active"]):
            sources[active.containing(name)].append(self._part(name))
        return tuple(self._part(name, sources[name]) for name, row in sorted(self.listing.items()) if row["active"])

    @cached_property
    def unregistered(self) -> frozenset[Part]:
        """The active parts that the next start detaches."""
        return frozenset(part for part in self.active if part.name in self._unregistered_names)

    @property
    def registered(self) -> list[Part]:
        return [part for part in self.active if part not in self.unregistered]

    @property
    def traces(self) -> Iterator[tuple[PartName, float]]:
        """The names and times of its empty, outdated and detached parts, except the damaged ones."""
        for name, row in self.listing.items():
            if not (row["active"] and row["rows"]):
                yield name, unix_time(row["modification_time"]) if row["active"] else 0
        for row in (self.state.detached if self.state else None) or ():
            reason, part = decode_detached(row["name"])
            if part and "broken" not in reason:
                yield part, unix_time(row["modification_time"])

    @property
    def directories(self) -> set[str]:
        return {row["name"] for row in (self.state.detached if self.state else None) or ()}

    @property
    def taken_names(self) -> list[str]:
        """The names of active parts that a directory in detached/ has too. A restore would attach that one."""
        return sorted(self.directories & {row["name"] for row in self.listing.values() if row["active"]})

    def expects(self, part: Part) -> bool:
        """Whether a replica that clones this one keeps the part. Under a reused name, other rows may replace it."""
        return bool(part.is_numbered and self.queue and self.queue.accounts_for(part.name))

    def shows_drop_of(self, part: Part) -> bool:
        if not (part.is_numbered and self.table and self.replica and self.is_working):
            return False
        return shows_drop(self.table, self.replica, part.name)

    @cached_property
    def _unregistered_names(self) -> set[PartName]:
        if self.table and self.replica and self.queue:
            return unregistered_parts(self.table, self.replica, self.queue)
        return set()

    def _part(self, name: PartName, sources: Sequence[Part] = ()) -> Part:
        row, checksum = self.listing[name], _checksum(self.listing[name])
        identity = name.partition_id if self.proof.identifies(checksum) else name, checksum
        time = unix_time(row["modification_time"])
        return Part(name, self.proof.is_numbered(self, name), row["rows"], time, checksum, identity, tuple(sources))


class Inventory:
    """The holdings are built on first use, because a healthy cluster needs none."""

    def __init__(self, snapshot: Snapshot, tables: Sequence[Table]) -> None:
        self.snapshot = snapshot
        self.tables = {table.path: table for table in tables}
        self.labels = labels(snapshot)
        # Beside ZooKeeper, only the members of a local cluster have no URL.
        given = [] if snapshot.is_from_sql else snapshot.servers
        self.local = frozenset(report.name for report in given if "://" not in report.name)
        self._replicas = {
            (state.server, state.table_name): (table, replica)
            for table in tables
            for replica in table.replicas
            if (state := replica.server) and not (replica.has_other_keeper or is_taken_by_mistake(table, replica))
        }
        # With a chroot, a server knows the znodes by another path.
        self._paths = {
            replica.server.status["zookeeper_path"].rstrip("/"): table.path
            for table, replica in self._replicas.values()
            if replica.server
        }

    def path(self, reported: str) -> str:
        """Return the path in the snapshot for one that a server uses."""
        return self._paths.get(reported.rstrip("/"), reported.rstrip("/"))

    def of(self, state: ServerState) -> Holding:
        return next(holding for holding in self._by_server[state.server] if holding.name == state.table_name)

    def on_server(self, name: str, path: str) -> list[Holding]:
        """Return the holdings of the server that a step calls `name`. Shards may use the same replica names."""
        servers = self._servers.get(name, set())
        own = servers.intersection(holding.server for holding in self.groups.get(self.path(path), ()))
        return [holding for server in sorted(own or servers) for holding in self._by_server[server]]

    def only_copies(self, state: ServerState) -> list[PartName]:
        """Return the replica's unregistered parts whose rows no other replica is proven to have."""
        own = self.of(state)
        others = (other for other in self.groups[own.path] if other.replica and other is not own)
        rows = Rows(part for other in others for part in other.registered)
        kept = (part for part in own.unregistered if not (own.queue and own.queue.dropper(part.name)))
        return sorted(part.name for part in kept if not rows.has(part))

    def unattached_peers(self, holding: Holding) -> dict[str, bool]:
        """Return the other servers of the shard that may have the table detached, and whether that is certain."""
        reports = {report.name: report for report in responding(self.snapshot)}
        if holding.server not in reports:
            return {}
        found = {}
        for report in reports.values():
            is_lacking = all(other.name != holding.name or not other.state for other in self._by_server[report.name])
            if is_lacking and self._layout.are_replicas(reports[holding.server], report):
                is_detached = holding.name in table_names(report, "detached_tables")
                if is_detached or "detached_tables" not in report.rows:
                    found[self.labels[report.name]] = is_detached
        return found

    def unread_peers(self, holding: Holding) -> list[str]:
        """Return the servers that may have parts of the table that were not read."""
        unread = [self.labels[report.name] for report in self.snapshot.servers if "parts" not in report.rows]
        return unread + list(self.unattached_peers(holding))

    @cached_property
    def groups(self) -> dict[str, list[Holding]]:
        """The holdings by path."""
        groups: dict[str, list[Holding]] = defaultdict(list)
        for state in (state for report in self.snapshot.servers for state in server_states(report)):
            table, replica = self._replicas.get((state.server, state.table_name), (None, None))
            path = table.path if table else self.path(state.status["zookeeper_path"])
            label = self.labels[state.server]
            groups[path].append(Holding(state.server, label, state.table_name, path, state, table, replica))
        read = {replica for _, replica in self._replicas.values()}
        for table in self.tables.values():
            for replica in (replica for replica in table.replicas if replica not in read):
                host, name = table.host(replica), replica.table_name or ("", table.path)
                server = f"{host.host}:{host.port}" if host else replica.name
                if replica.report:
                    server = replica.report.name
                label = self.labels.get(server, replica.name)
                groups[table.path].append(Holding(server, label, name, table.path, None, table, replica))
        for holdings in groups.values():
            proof = _Proof(self.snapshot, holdings)
            for holding in holdings:
                holding.proof = proof
        return dict(groups)

    @cached_property
    def send_queues(self) -> list[SendQueue]:
        return all_send_queues(self.snapshot)

    @cached_property
    def _by_server(self) -> dict[str, list[Holding]]:
        found = defaultdict(list)
        for holding in (holding for holdings in self.groups.values() for holding in holdings):
            found[holding.server].append(holding)
        return found

    @cached_property
    def _servers(self) -> dict[str, set[str]]:
        """The servers that each name in a step can mean."""
        found = defaultdict(set)
        for report in self.snapshot.servers:
            for name in (report.name, replica_name(report), host_of(report)):
                found[name].add(report.name)
        for server, holdings in self._by_server.items():
            for holding in holdings:
                found[holding.replica_name].add(server)
        return found

    @cached_property
    def _layout(self) -> Layout:
        return Layout(self.snapshot)


class _Proof:
    """How far the part names and checksums of one group can be trusted."""

    def __init__(self, snapshot: Snapshot, holdings: list[Holding]) -> None:
        self._snapshot = snapshot
        self._members = [holding for holding in holdings if holding.replica]
        self._others = [holding for holding in holdings if not holding.replica]

    def has_read(self, server: str) -> bool:
        return any(report.name == server and "parts" in report.rows for report in self._snapshot.servers)

    def is_numbered(self, holding: Holding, name: PartName) -> bool:
        return bool(holding.replica and holding.replica.has(name)) and name.partition_id not in self._reused

    def identifies(self, checksum: str) -> bool:
        """The members may have been restored, which renames parts. Then a checksum alone identifies one."""
        return bool(self._members and self._others) and checksum not in self._ambiguous

    @cached_property
    def _reused(self) -> set[str]:
        """The partitions in which the members have different parts under the same block numbers."""
        checksums: dict[PartName, str] = {}
        found, largest = set(), outermost(name for member in self._members for name in member.listing)
        for name, row in (item for member in self._members for item in member.listing.items()):
            is_different = row["rows"] and checksums.setdefault(name, _checksum(row)) != _checksum(row)
            if is_different or (row["active"] and not largest.containing(name)):
                found.add(name.partition_id)
        return found

    @cached_property
    def _ambiguous(self) -> set[str]:
        """The checksums of separate inserts with equal rows, and of parts that all members have yet to fetch."""
        found = set()
        for holdings in (self._members, *([other] for other in self._others)):
            parts = (item for holding in holdings for item in holding.listing.items())
            inserts = {(name.partition_id, name.min_block, _checksum(row)) for name, row in parts}
            counts = Counter((partition, checksum) for partition, _, checksum in inserts)
            found |= {checksum for (_, checksum), count in counts.items() if count > 1}
        replicas = [member.replica for member in self._members if member.replica]
        queued = {each.entry.new_part for own in replicas for each in (*own.queue, *own.uncopied) if each.entry}
        for name, row in (item for other in self._others for item in other.listing.items()):
            if name in queued and not any(own.has(name) for own in replicas):
                found.add(_checksum(row))
        return found


def _checksum(row: Row) -> str:
    """ClickHouse 18.16 and old snapshots have no hash. There, the name and both sizes must agree."""
    return str(row[PART_HASH] or (row["name"], row["rows"], row["bytes_on_disk"]))
