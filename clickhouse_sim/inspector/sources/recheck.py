"""Find the znodes that changed while a snapshot was taken.

Servers are queried after the znodes are read. A difference between the two is real only if the znodes are the same
before and after the queries.
"""

from __future__ import annotations

from clickhouse_sim.inspector.sources.readers import Reader, concurrently
from clickhouse_sim.inspector.sources.snapshot import Node, Snapshot, child_of
from coordinator.api import NoNode, RequestRefused


async def changed_znodes(reader: Reader, snapshot: Snapshot) -> list[str]:
    """Return, sorted, the parts that were registered or removed and each suspect metadata_version that was written.

    A replica's own path means that its parts cannot be compared. Raises SessionLost.
    """
    nodes = snapshot.nodes
    has_parts = any("parts" in report.rows for report in snapshot.servers)

    async def changes(place: tuple[str, str]) -> list[str]:
        table, replica = place
        version, shared = f"{replica}/metadata_version", nodes.get(child_of(table, "metadata"), Node()).stat.version
        try:
            found = await _changed_parts(reader, nodes, replica) if has_parts else []
            is_suspect = version in nodes and nodes[version].text != str(shared)
            if is_suspect and (await reader.get(version))[1].version != nodes[version].stat.version:
                found.append(version)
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
