"""Every part of every table on every server, active or detached, with what is proven about its rows."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property

from clickhouse_sim.inspector.diagnosis.facts.disks import has_unlisted_parts, has_unlisted_rows, unregistered_parts
from clickhouse_sim.inspector.diagnosis.facts.parts import Part, Rows
from clickhouse_sim.inspector.diagnosis.facts.rebuilt_queue import RebuiltQueue
from clickhouse_sim.inspector.model.copies import plain_tables
from clickhouse_sim.inspector.model.entries import decode_detached, decode_part, outermost
from clickhouse_sim.inspector.model.hosts import host_of, labels, replica_name
from clickhouse_sim.inspector.model.ownership import is_taken_by_mistake
from clickhouse_sim.inspector.model.servers import server_states
from clickhouse_sim.inspector.model.table import Replica, ServerState, Table
from clickhouse_sim.inspector.sources.discovery import TableName, sql_name
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport, Snapshot
from clickhouse_sim.inspector.sources.system_tables import PART_HASH
from replica.protocol.log_entry import MERGE_TYPES
from replica.protocol.part_name import PartName

Place = tuple[str, str]
"""A server, and the name of a table there as SQL has it."""


@dataclass(frozen=True, slots=True, eq=False)
class Holding:
    """What one server has of one table. The holdings of one `group` replicate to each other, or once did.

    `active` is what the znodes have registered if the disk was not read. `unregistered` are those of `active` that
    the next start detaches, and `dropping` those that a pending drop removes. `planned` are the results of queued
    merges and mutations. `detached` is None if it was not read.
    """

    place: Place
    group: Hashable
    replica: str = ""
    active: tuple[Part, ...] = ()
    detached: Mapping[str, Part] | None = field(default_factory=dict)
    unregistered: frozenset[Part] = frozenset()
    dropping: frozenset[Part] = frozenset()
    planned: tuple[Part, ...] = ()
    queue: RebuiltQueue | None = None
    is_listed: bool = True  # whether `active` has every part on the disk
    is_attached: bool = True
    is_writable: bool = True
    is_member: bool = False  # whether it has a replica in the znodes
    is_lost: bool = False
    is_forced: bool = False  # force_restore_data

    @property
    def can_be_writable(self) -> bool:
        return self.is_member or not self.replica


@dataclass
class _Listing:
    """The rows of system.parts for a holding."""

    place: Place
    label: str
    parts: dict[PartName, Row]
    state: ServerState | None = None
    replica: Replica | None = None

    @property
    def is_writable(self) -> bool:
        if self.state:
            return not self.state.status["is_readonly"]
        return self.replica is None or bool(self.replica.is_active)


class Inventory:
    """Built on first use, because most remedies move no rows."""

    def __init__(self, snapshot: Snapshot, tables: Sequence[Table]) -> None:
        self.snapshot = snapshot
        self.tables = {table.path: table for table in tables}
        self.labels = labels(snapshot)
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
        return self.holdings[state.server, sql_name(state.table_name)]

    def only_copies(self, state: ServerState) -> list[str]:
        """Return the replica's unregistered parts whose rows no other replica is proven to have."""
        own = self.of(state)
        others = (self.holdings[place] for place in self.groups[own.group] if place != own.place)
        rows = Rows(part for other in others for part in other.active if part not in other.unregistered)
        return sorted(part.directory for part in own.unregistered - own.dropping if not rows.has(part))

    @cached_property
    def keeping_rows(self) -> set[Place]:
        """Where count() stays the sum of the parts' rows, which merges, TTL and lightweight deletes can lower."""
        found = set()
        for report in self.snapshot.servers:
            parts = report.rows.get("parts", ())
            masked = {(row["database"], row["table"]) for row in parts if row["has_lightweight_delete"]}
            for row in report.rows.get("tables", ()):
                name, engine = (row["database"], row["name"]), row["engine"].removeprefix("Replicated")
                if engine == "MergeTree" and name not in masked and " TTL " not in row["create_table_query"]:
                    found.add((report.name, sql_name(name)))
        return found

    @cached_property
    def changed_by_start(self) -> list[Place]:
        """The tables that a start of their server changes."""
        return [
            place
            for place, own in self.holdings.items()
            if own.unregistered or own.is_lost or not own.is_attached or own.is_writable != own.can_be_writable
        ]

    @cached_property
    def groups(self) -> dict[Hashable, list[Place]]:
        found = defaultdict(list)
        for place, holding in self.holdings.items():
            found[holding.group].append(place)
        return dict(found)

    @cached_property
    def holdings(self) -> dict[Place, Holding]:
        groups: dict[Hashable, list[_Listing]] = defaultdict(list)
        detached: dict[Place, dict[str, Part]] = defaultdict(dict)
        for report in self.snapshot.servers:
            for group, listing in self._listings(report):
                groups[group].append(listing)
            for row in report.rows.get("detached_parts", ()):
                part = Part(row["name"], decode_detached(row["name"])[1], self.labels[report.name])
                detached[report.name, sql_name((row["database"], row["table"]))][row["name"]] = part
        places = {listing.place for listings in groups.values() for listing in listings}
        read = {replica for _, replica in self._replicas.values()}
        for table in self.tables.values():
            for replica in (replica for replica in table.replicas if replica not in read):
                name = sql_name(replica.table_name or ("", table.path))
                server = self._server_of(table, replica)
                place = (replica.path if (server, name) in places else server), name
                places.add(place)
                groups[table.path].append(_Listing(place, replica.name, {}, None, replica))

        complete = {report.name for report in self.snapshot.servers if "detached_parts" in report.rows}
        return {
            holding.place: replace(
                holding, detached=detached[holding.place] if holding.place[0] in complete else None
            )
            for group, listings in groups.items()
            for holding in _Group(self, group, listings).holdings()
        }

    @cached_property
    def servers(self) -> dict[str, set[str]]:
        """The servers that each name in a step can mean. Shards may use the same replica names."""
        found = defaultdict(set)
        for report in self.snapshot.servers:
            for name in (replica_name(report), host_of(report)):
                found[name].add(report.name)
        for (server, _), holding in self.holdings.items():
            found[holding.replica].add(server)
        return found | {report.name: found[report.name] | {report.name} for report in self.snapshot.servers}

    def _server_of(self, table: Table, replica: Replica) -> str:
        if replica.report:
            return replica.report.name
        host = table.host(replica)
        return f"{host.host}:{host.port}" if host else replica.name

    def _listings(self, report: ServerReport) -> Iterator[tuple[Hashable, _Listing]]:
        label = self.labels[report.name]
        plain: dict[TableName, dict[PartName, Row]] = {name: {} for name in plain_tables(report)}
        for row in report.rows.get("parts", ()):
            if (row["database"], row["table"]) in plain and (part := decode_part(row["name"])):
                plain[row["database"], row["table"]][part] = row
        for name, parts in plain.items():
            place = report.name, sql_name(name)
            yield place, _Listing(place, label, parts)
        for state in server_states(report):
            listing = _Listing((report.name, sql_name(state.table_name)), label, state.parts or {}, state)
            if registration := self._replicas.get((report.name, state.table_name)):
                table, listing.replica = registration
                yield table.path, listing
            elif state.status["is_readonly"]:
                yield self.path(state.status["zookeeper_path"]), listing
            else:
                yield ("another Keeper", state.status["zookeeper_path"]), listing


class _Group:
    """Decides how far the part names of one group can be trusted."""

    def __init__(self, inventory: Inventory, group: Hashable, listings: list[_Listing]) -> None:
        self._snapshot, self._group, self._listings = inventory.snapshot, group, listings
        self._table = inventory.tables.get(group) if isinstance(group, str) else None
        members = [listing for listing in listings if listing.replica]
        others = [listing for listing in listings if not listing.replica]
        # The members may have been restored, which renames parts. Then only a checksum identifies one.
        self._may_be_renamed = bool(members and others)
        self._reused = _reused_numbers(members) | _reused_numbers(others)
        self._repeated = _repeated_checksums(members).union(*(_repeated_checksums([other]) for other in others))
        # One checksum under two numbers, and on no server twice: one of them may have been restored before.
        renamed = _repeated_checksums(others) - self._repeated
        parts = (item for other in others for item in other.parts.items()) if renamed else ()
        self._reused |= {name.partition_id for name, row in parts if row["rows"] and _checksum(row) in renamed}
        if self._may_be_renamed:
            self._repeated |= _awaited_checksums(members, others)
        self._have_common_part = _have_common_part(members) or _have_common_part(others)

    def holdings(self) -> Iterator[Holding]:
        for listing in self._listings:
            if listing.replica and self._table:
                yield self._member(listing, self._table, listing.replica)
            else:
                report = next(report for report in self._snapshot.servers if report.name == listing.place[0])
                is_listed = "parts" in report.rows and not (listing.state and has_unlisted_rows(listing.state, ()))
                replica = listing.state.replica if listing.state else ""
                holding = Holding(listing.place, self._group, replica, self._active(listing, set()))
                yield replace(holding, is_listed=is_listed, is_writable=listing.is_writable)

    def _member(self, listing: _Listing, table: Table, replica: Replica) -> Holding:
        state, queue = listing.state, RebuiltQueue(replica, self._snapshot.time)
        unregistered = unregistered_parts(table, replica, queue)
        active = self._active(listing, {name for name in listing.parts if replica.has(name)})
        if state is None or state.parts is None:
            active = tuple(Part(str(name), name, listing.label) for name in sorted(unregistered))
            active += tuple(self._registered(name, listing) for name in replica.parts)
        return Holding(
            listing.place,
            self._group,
            replica.name,
            active,
            unregistered=frozenset(part for part in active if part.name in unregistered),
            dropping=frozenset(part for part in active if part.name and queue.dropper(part.name)),
            planned=tuple(self._planned(listing, queue, active)),
            queue=queue,
            is_listed=not has_unlisted_parts(replica),
            is_attached=state is not None,
            is_writable=listing.is_writable,
            is_member=True,
            is_lost=replica.is_lost,
        )

    def _registered(self, name: PartName, listing: _Listing) -> Part:
        numbering = listing.place if name.partition_id in self._reused else self._group
        return Part(str(name), name, listing.label, numbering=numbering, order=numbering)

    def _planned(self, listing: _Listing, queue: RebuiltQueue, active: tuple[Part, ...]) -> Iterator[Part]:
        merges = [found.entry for found in queue.entries.values() if found.entry and found.type in MERGE_TYPES]
        rows = Rows(active if merges else ())
        for merge in merges:
            if merge.new_part and all(rows.has(self._registered(name, listing)) for name in merge.source_parts):
                rows.add(result := self._registered(merge.new_part, listing))
                yield result

    def _active(self, listing: _Listing, registered: set[PartName]) -> tuple[Part, ...]:
        def part(name: PartName, sources: Sequence[Part] = ()) -> Part:
            row, checksum = listing.parts[name], _checksum(listing.parts[name])
            is_unique = self._may_be_renamed and checksum not in self._repeated
            identity = self._group, name.partition_id if is_unique else name, checksum
            numbering: Hashable = listing.place
            order: Hashable = listing.place
            if name.partition_id not in self._reused:
                if name in registered:
                    numbering = order = self._group
                if self._have_common_part:
                    order = self._group if listing.replica else ("earlier znodes", self._group)
            return Part(
                row["name"], name, listing.label, row["rows"], checksum, identity, numbering, order, tuple(sources)
            )

        active = outermost(name for name, row in listing.parts.items() if row["active"])
        sources = defaultdict(list)
        for name in (name for name, row in listing.parts.items() if not row["active"]):
            sources[active.containing(name)].append(part(name))
        return tuple(part(name, sources[name]) for name, row in sorted(listing.parts.items()) if row["active"])


def _checksum(row: Row) -> str:
    """ClickHouse 18.16 and old snapshots have no hash. There, the name and both sizes must agree."""
    return str(row[PART_HASH] or (row["name"], row["rows"], row["bytes_on_disk"]))


def _reused_numbers(listings: list[_Listing]) -> set[str]:
    """Return the partitions in which the servers have different parts under the same block numbers."""
    checksums: dict[PartName, str] = {}
    found, largest = set(), outermost(name for listing in listings for name in listing.parts)
    for listing in listings:
        for name, row in listing.parts.items():
            is_different = row["rows"] and checksums.setdefault(name, _checksum(row)) != _checksum(row)
            if is_different or (row["active"] and not largest.containing(name)):
                found.add(name.partition_id)
    return found


def _have_common_part(listings: list[_Listing]) -> bool:
    counts = Counter((name, _checksum(row)) for listing in listings for name, row in listing.parts.items())
    return any(count > 1 for count in counts.values())


def _repeated_checksums(listings: list[_Listing]) -> set[str]:
    """Return the checksums of separate inserts with equal rows. The listings must have one numbering."""
    parts = (item for listing in listings for item in listing.parts.items())
    inserts = {(name.partition_id, name.min_block, _checksum(row)) for name, row in parts}
    counts = Counter((partition, checksum) for partition, _, checksum in inserts)
    return {checksum for (_, checksum), count in counts.items() if count > 1}


def _awaited_checksums(members: list[_Listing], others: list[_Listing]) -> set[str]:
    """Return those of the parts that all members have yet to fetch. An equal part of theirs is another insert."""
    replicas = [member.replica for member in members if member.replica]
    queued = {found.entry.new_part for own in replicas for found in (*own.queue, *own.uncopied) if found.entry}
    parts = (item for other in others for item in other.parts.items())
    return {_checksum(row) for name, row in parts if name in queued and not any(own.has(name) for own in replicas)}
