"""Reads the rows that a cluster has: in its queues, and on its disks, whether their servers run or not."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.scenarios.ledger import Block, Holder
from replica.api.errors import ClickHouseError
from replica.cluster.distributed.table import ROOT as SEND_QUEUES
from replica.protocol.part_name import PartName
from replica.protocol.znodes import TableZnodes
from replica.replication.state.replicated import TableState
from replica.replication.state.stored_table import StoredTable
from replica.storage.parts.file_names import table_folder
from replica.storage.parts.part_codec import ArrowCodec
from replica.storage.parts.part_files import read_part
from replica.storage.parts.part_store import PartState
from replica.storage.runtime.environment import PartFiles

Name = tuple[str, str]


class Seen(NamedTuple):
    """A table on a running server. `znodes` is None unless it is replicated."""

    znodes: TableZnodes | None
    visible: list[PartName]


Sightings = Mapping[tuple[str, Name], Seen]
"""The latest of each copy of a table, by server and name."""


class StoredRows:
    def __init__(self, cluster: Callable[[], SimulatedCluster]) -> None:
        self._cluster = cluster
        self._parts: dict[tuple[tuple[str, bytes], ...], Block | None] = {}  # by files

    def see(self, table: StoredTable) -> Seen:
        """Return the parts that queries read. A committed part counts even before its replica gets the reply."""
        visible = list(table.store.active)
        if not isinstance(table, TableState):
            return Seen(None, visible)
        tree = self._cluster().world.service.processor.tree
        for part in table.store.parts():
            is_committed = part.state is PartState.PRE_ACTIVE and tree.node(table.znodes.part(str(part.name)))
            if is_committed and all(part.name.is_disjoint(other) for other in visible):
                visible.append(part.name)
        return Seen(table.znodes.table, visible)

    def folders(self, sightings: Sightings) -> dict[tuple[str, Name], list[str]]:
        """Return the entries of each copy's folder, if it still has one."""
        images = self._cluster().world.images
        return {
            (server, name): images[server].names(table_folder(*name))
            for server, name in sightings
            if images[server].exists(table_folder(*name))
        }

    def holders(self, sightings: Sightings) -> list[Holder]:
        holders = []
        for (server, name), entries in self.folders(sightings).items():
            parts = {}
            for entry in entries:
                part = PartName.try_parse(entry)
                if part and (block := self._read(server, f"{table_folder(*name)}/{entry}")):
                    parts[part] = block
            znodes, visible = sightings[server, name]
            log, shard = (znodes.root, znodes.root) if znodes else (server, self._cluster().config(server).shard)
            holders.append(Holder(server, log, shard, parts, visible))
        return holders

    def _read(self, server: str, path: str) -> Block | None:
        files = tuple(self._cluster().world.images[server].read_folder(path).items())
        if files not in self._parts:
            try:
                self._parts[files] = Block(read_part(PartFiles(files), ArrowCodec()))
            except ClickHouseError:  # it is broken
                self._parts[files] = None
        return self._parts[files]

    def are_any_queued(self) -> bool:
        """Return whether rows wait in a server's memory for their batch, or on its disk for a shard."""
        cluster = self._cluster()
        if any(cluster.server(server).has_unflushed_inserts for server in cluster.world.running):
            return True
        for image in cluster.world.images.values():
            paths = image.entries_below(SEND_QUEUES) if image.exists(SEND_QUEUES) else []
            if any(path.endswith(".bin") and "/broken/" not in path for path in paths):
                return True
        return False

    def lost_parts(self, sightings: Sightings) -> int:
        """Return how many parts the replicas have given up, and replaced by empty ones."""
        tree = self._cluster().world.service.processor.tree
        paths = {seen.znodes.lost_part_count for seen in sightings.values() if seen.znodes}
        return sum(int(node.data or b"0") for path in paths if (node := tree.node(path)))
