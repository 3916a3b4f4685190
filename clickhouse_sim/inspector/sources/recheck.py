"""Read again what looks wrong, because it may only have changed while the snapshot was taken.

The servers are queried after the znodes are read, so a busy table never agrees with its znodes. Each difference is
therefore read again, and is excused only if it is gone. Other changes, however many, excuse nothing:

- A part is absent from the disk if it is registered both before and after the query that lacks it.
- A part is unregistered if it is active both before and after a listing of the znodes that lacks it.
- A replica has missed entries if its log_pointer is the same before and after a listing of the log that starts later.
  Its is_lost is then read again, because cleanup sets that before it trims entries, which may have dropped parts.

A replica that restarts, is created or dropped, or executes an ALTER cannot be compared that way. Its table is in
`Snapshot.busy_tables`, and `LiveSource` takes another snapshot.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from clickhouse_sim.inspector.sources.discovery import TableName, name_in_host
from clickhouse_sim.inspector.sources.readers import Reader, concurrently
from clickhouse_sim.inspector.sources.selection import is_selected_table
from clickhouse_sim.inspector.sources.snapshot import Node, Row, ServerReport, Snapshot, child_of, name_of
from clickhouse_sim.inspector.sources.system_tables import unix_time
from coordinator.api import NoNode, RequestRefused
from replica.protocol.part_name import PartName

_CREATING_SECONDS = 10
_LONGEST_WINDOW_SECONDS = 7 * 86400  # replicated_deduplication_window_seconds, by the default of any release

Read = Callable[[Callable[[Reader], Awaitable[Any]]], Any]
"""Runs a coroutine function with a reader, and returns its result."""

Registrations = dict[str, dict[str, bool] | None]
"""By table, whether each replica is active and not lost. None is a table without znodes."""


class _Membership(NamedTuple):
    is_registered: bool
    is_listed: bool
    is_working: bool


def changed_znodes(snapshot: Snapshot, read: Read, servers: Callable[[], list[ServerReport]]) -> list[str]:
    """Return `Snapshot.changed`. `servers` is called only if a part seems unregistered. Raises SessionLost."""
    recheck = _Recheck(snapshot)
    read(recheck.read_znodes)
    if recheck.unregistered:
        recheck.compare_disks(servers())
    return sorted(recheck.changed)


class _Recheck:
    """`unregistered` has, by the path of a replica, the active parts that both listings of its znodes lack."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.changed: set[str] = set()
        self.unregistered: dict[str, set[str]] = {}
        self._nodes = snapshot.nodes
        self._disks = _Disks(snapshot.nodes, snapshot.servers)
        self._has_parts = any("parts" in report.rows for report in snapshot.servers)
        self._has_types = any(report.rows.get("parts_columns") for report in snapshot.servers)
        self._replicas = {
            child_of(table, f"replicas/{name}"): table
            for table in snapshot.tables
            for name in snapshot.nodes.get(child_of(table, "replicas"), Node()).children
        }

    async def read_znodes(self, reader: Reader) -> None:
        async def read(replica: str) -> None:
            try:
                await self._read_definitions(reader, replica)
                await self._read_pointer(reader, replica)
                if self._has_parts:
                    await self._read_parts(reader, replica)
            except (NoNode, RequestRefused):
                self.changed |= {replica, f"{replica}/metadata_version"}

        await concurrently(read, self._replicas)

    async def _read_definitions(self, reader: Reader, replica: str) -> None:
        nodes, table = self._nodes, self._replicas[replica]

        async def is_written(path: str) -> bool:
            return path in nodes and (await reader.get(path))[1].version != nodes[path].stat.version

        version, shared = f"{replica}/metadata_version", nodes.get(child_of(table, "metadata"), Node()).stat.version
        if version in nodes and nodes[version].text != str(shared) and await is_written(version):
            self.changed.add(version)
        if self._has_types and await is_written(child_of(table, "columns")):
            self.changed.add(f"{replica}/columns")

    async def _read_pointer(self, reader: Reader, replica: str) -> None:
        path, log = f"{replica}/log_pointer", self._nodes.get(child_of(self._replicas[replica], "log"), Node())
        pointer = self._nodes.get(path, Node())
        is_trimmed = pointer.data and log.children and log.children[0] > f"log-{pointer.text:0>10}"
        if not is_trimmed:
            return
        if (await reader.get(path))[0] != pointer.data:
            self.changed.add(path)
        elif (lost := self._nodes.get(f"{replica}/is_lost")) and lost.text == "0":
            lost.data, lost.stat = await reader.get(f"{replica}/is_lost")

    async def _read_parts(self, reader: Reader, replica: str) -> None:
        parts = self._nodes.get(f"{replica}/parts")
        before, (_, after) = self._nodes[replica].stat, await reader.get(replica)
        # A restart replaces is_active. The cversion would not do, because Keeper also raises it when a child is set.
        has_restarted = (after.pzxid, after.num_children) != (before.pzxid, before.num_children)
        if parts is None or parts.gap or has_restarted:
            self.changed.add(replica)
            return
        active = self._disks.active_parts(replica)
        if active is None:
            return
        absent = _uncovered(set(parts.children) - active.keys(), [*active, *parts.children])
        extra = _uncovered({name for name, rows in active.items() if rows} - set(parts.children), parts.children)
        if absent or extra:
            registered = set(await reader.children(f"{replica}/parts"))
            unregistered = _uncovered(extra - registered, registered)
            self._excuse(replica, (absent - registered) | (extra - unregistered))
            if unregistered:
                self.unregistered[replica] = unregistered

    def compare_disks(self, later: list[ServerReport]) -> None:
        """Excuse the unregistered parts that are gone. They may have had a znode between the two listings."""
        disks = _Disks(self._nodes, later)
        for replica, names in self.unregistered.items():
            active = disks.active_parts(replica)
            if active is None:
                self.changed.add(replica)
            else:
                self._excuse(replica, names - active.keys())

    def _excuse(self, replica: str, names: Iterable[str]) -> None:
        self.changed.update(f"{replica}/parts/{name}" for name in names)


class _Disks:
    """The active parts in the reports of servers."""

    def __init__(self, nodes: Mapping[str, Node], servers: list[ServerReport]) -> None:
        self._nodes = nodes
        self._by_path: dict[str, dict[str, int]] = {}
        self._by_name: dict[tuple[TableName | None, str], dict[str, dict[str, int]]] = defaultdict(dict)
        for server in servers:
            if "parts" not in server.rows:
                continue
            active: dict[TableName, dict[str, int]] = defaultdict(dict)
            for row in server.rows["parts"]:
                if row["active"]:
                    active[row["database"], row["table"]][row["name"]] = row["rows"]
            for row in server.rows.get("replicas", ()):
                name = row["database"], row["table"]
                path = child_of(row["zookeeper_path"], f"replicas/{row['replica_name']}")
                self._by_path[path] = self._by_name[name, row["replica_name"]][path] = active[name]

    def active_parts(self, replica: str) -> dict[str, int] | None:
        """Return the row count of each part, or None if they were not read. A server may use another chroot."""
        if replica in self._by_path:
            return self._by_path[replica]
        table_name = name_in_host(self._nodes.get(f"{replica}/host", Node()).text)
        for path, parts in self._by_name[table_name, name_of(replica)].items():
            if path.endswith(replica) or replica.endswith(path):
                return parts
        return None


def _uncovered(names: set[str], others: Collection[str]) -> set[str]:
    """Return the parts that are not within a larger one of `others`."""
    if not names:
        return set()
    by_partition: dict[str, list[PartName]] = defaultdict(list)
    for other in filter(None, map(PartName.try_parse, others)):
        by_partition[other.partition_id].append(other)

    def is_covered(part: PartName) -> bool:
        return any(other != part and other.contains(part) for other in by_partition[part.partition_id])

    return {name for name in names if not ((part := PartName.try_parse(name)) and is_covered(part))}


def known_tables(snapshot: Snapshot) -> set[str]:
    """Return the path of every table that the znodes or a server have."""
    return {*snapshot.tables, *snapshot.unsettled, *_replica_rows(snapshot.servers)}


def unused_tables(snapshot: Snapshot) -> set[str]:
    """Return the tables that have no part yet, and that were created during the read or just before it.

    A statement that runs on one server after another can still be creating them.
    """
    parts = {(row["database"], row["table"]) for server in snapshot.servers for row in server.rows.get("parts", ())}
    rows, found = _replica_rows(snapshot.servers), set()
    for table in known_tables(snapshot):
        node, own = snapshot.nodes.get(table), rows[table].values()
        is_new = node is None or snapshot.time - node.stat.ctime / 1000 < _CREATING_SECONDS
        listings = (snapshot.nodes.get(f"{table}/replicas/{name}/parts") for name in _registered(snapshot, table))
        is_registered = any(listing and listing.children for listing in listings)
        if is_new and not is_registered and parts.isdisjoint((row["database"], row["table"]) for row in own):
            found.add(table)
    return found


def recently_detached(snapshot: Snapshot) -> list[str]:
    """Return the tables from which a server has detached parts by itself, while their ids may still say why.

    A deduplication id has the name and the time of an insert's part, and so shows a block number that was used again.
    """
    since, found = snapshot.time - _LONGEST_WINDOW_SECONDS, set()
    for server in snapshot.servers:
        rows = (row for row in server.rows.get("detached_parts", ()) if row["reason"])
        names = {(row["database"], row["table"]) for row in rows if unix_time(row["modification_time"]) > since}
        for path, replicas in _replica_rows([server]).items():
            if any((row["database"], row["table"]) in names for row in replicas.values()):
                found.add(path)
    # A server may use another chroot.
    return [table for table in snapshot.tables if any(table.endswith(path) or path.endswith(table) for path in found)]


def suspect_tables(snapshot: Snapshot) -> list[str]:
    """Return the tables that look as one does while it is created or dropped, which takes several steps."""
    paths, rows = set(snapshot.tables), _replica_rows(snapshot.servers)
    names = {name for own in rows.values() for name in own}
    stopped = {server.name for server in snapshot.servers if server.is_down}
    selected = {
        table for table, own in rows.items() for row in own.values() if is_selected_table(snapshot, row, paths)
    }
    suspects = selected - paths
    for table in snapshot.tables:
        replicas = _registered(snapshot, table)
        stat = snapshot.nodes.get(child_of(table, "replicas"), Node()).stat
        if not replicas or (names and stat.cversion > stat.num_children):
            suspects.add(table)
        for name, seen in _members(replicas, rows[table]).items():
            is_hidden = name in names and not seen.is_listed
            if name not in stopped and (is_hidden or not seen.is_working):
                suspects.add(table)
    return sorted(suspects)


async def registrations(reader: Reader, tables: list[str]) -> Registrations:
    """Read the replicas of the tables again. One that cannot be read is left out. Raises SessionLost."""
    found: Registrations = {}

    async def read(table: str) -> None:
        with suppress(RequestRefused):
            names = []
            with suppress(NoNode):
                names = await reader.children(child_of(table, "replicas"))
            active = {name: await _is_active(reader, child_of(table, f"replicas/{name}")) for name in names}
            found[table] = active if await reader.exists(table) else None

    await concurrently(read, tables)
    return found


def unsettled_znodes(snapshot: Snapshot, servers: list[ServerReport], *reads: Registrations) -> list[str]:
    """Return the replicas that have come, gone or started since the snapshot, and the tables whose members changed.

    `servers` are later reports, and `reads` are from before and after them. A replica that keeps failing is the same
    in all of them.
    """
    failed = {server.name for server in (*snapshot.servers, *servers) if server.error or server.is_down}
    earlier = _replica_rows(server for server in snapshot.servers if server.name not in failed)
    later = _replica_rows(server for server in servers if server.name not in failed)
    absent, found = _Membership(False, False, False), set()
    for table, replicas in (item for read in reads for item in read.items()):
        if replicas is None and table in snapshot.nodes:
            found.add(table)
        before, after = _members(_registered(snapshot, table), earlier[table]), _members(replicas or {}, later[table])
        for name in before.keys() | after.keys():
            was, now = before.get(name, absent), after.get(name, absent)
            if (was.is_registered, was.is_listed) != (now.is_registered, now.is_listed):
                found |= {table, child_of(table, f"replicas/{name}")}
            elif now.is_working and not was.is_working:
                found.add(child_of(table, f"replicas/{name}"))
    return sorted(found)


async def _is_active(reader: Reader, replica: str) -> bool:
    active, lost = await reader.get_many([f"{replica}/is_active", f"{replica}/is_lost"])
    return active is not None and not (lost and lost[0] == b"1")


def _registered(snapshot: Snapshot, table: str) -> dict[str, bool]:
    """Return whether each replica is active and not lost. A new one is lost until it has cloned another."""
    nodes, replicas = snapshot.nodes, child_of(table, "replicas")
    return {
        name: f"{replicas}/{name}/is_active" in nodes and nodes.get(f"{replicas}/{name}/is_lost", Node()).text != "1"
        for name in nodes.get(replicas, Node()).children
    }


def _replica_rows(servers: Iterable[ServerReport]) -> dict[str, dict[str, Row]]:
    """Return the rows of system.replicas by table path and replica name."""
    found: dict[str, dict[str, Row]] = defaultdict(dict)
    for row in (row for server in servers for row in server.rows.get("replicas", ()) if row["zookeeper_path"]):
        found[row["zookeeper_path"].rstrip("/")][row["replica_name"]] = row
    return found


def _members(registered: Mapping[str, bool], rows: Mapping[str, Row]) -> dict[str, _Membership]:
    members = {}
    for name in {*registered, *rows}:
        row = rows.get(name)
        is_working = registered.get(name, False) and not (row and row["is_readonly"])
        members[name] = _Membership(name in registered, row is not None, is_working)
    return members
