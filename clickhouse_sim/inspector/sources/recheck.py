"""Read again what may have changed while a snapshot was taken.

Servers are queried after the znodes are read. A difference between the two is real only if the znodes are the same
before and after the queries.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import NamedTuple

from clickhouse_sim.inspector.sources.readers import Reader, concurrently
from clickhouse_sim.inspector.sources.selection import is_selected_table
from clickhouse_sim.inspector.sources.snapshot import Node, Row, ServerReport, Snapshot, child_of
from coordinator.api import NoNode, RequestRefused

Registrations = dict[str, dict[str, bool] | None]
"""By table, whether each replica is active and not lost. None is a table without znodes."""


class _Membership(NamedTuple):
    is_registered: bool
    is_listed: bool
    is_working: bool


async def changed_znodes(reader: Reader, snapshot: Snapshot) -> list[str]:
    """Return, sorted, the parts that were registered or removed and each suspect metadata_version that was written.

    A replica's `columns` means that an ALTER changed those of the table after they were read.
    A replica's own path means that its parts cannot be compared. Raises SessionLost.
    """
    nodes = snapshot.nodes
    has_parts = any("parts" in report.rows for report in snapshot.servers)
    has_types = any(report.rows.get("parts_columns") for report in snapshot.servers)

    async def is_written(path: str) -> bool:
        return path in nodes and (await reader.get(path))[1].version != nodes[path].stat.version

    async def changes(place: tuple[str, str]) -> list[str]:
        table, replica = place
        version, shared = f"{replica}/metadata_version", nodes.get(child_of(table, "metadata"), Node()).stat.version
        try:
            found = await _changed_parts(reader, nodes, replica) if has_parts else []
            is_suspect = version in nodes and nodes[version].text != str(shared)
            if is_suspect and await is_written(version):
                found.append(version)
            if has_types and await is_written(child_of(table, "columns")):
                found.append(f"{replica}/columns")
        except (NoNode, RequestRefused):
            return [replica, version]
        return found

    places = [
        (table, child_of(table, f"replicas/{name}"))
        for table in snapshot.tables
        for name in nodes.get(child_of(table, "replicas"), Node()).children
    ]
    return sorted(path for found in await concurrently(changes, places) for path in found)


async def _changed_parts(reader: Reader, nodes: dict[str, Node], replica: str) -> list[str]:
    async def child_changes(path: str) -> int:
        return (await reader.get(path))[1].cversion - nodes[path].stat.cversion

    parts = f"{replica}/parts"
    if parts not in nodes or nodes[parts].gap or await child_changes(replica):  # a restart recreates is_active
        return [replica]
    if not await child_changes(parts):
        return []
    names = set(await reader.children(parts)) ^ set(nodes[parts].children)
    if await child_changes(parts) > len(names):  # a part may have come and gone
        return [replica]
    return [f"{parts}/{name}" for name in sorted(names)]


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
