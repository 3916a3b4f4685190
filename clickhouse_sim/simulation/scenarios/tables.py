"""The tables of a scenario: their invariants, and the rows that were acknowledged."""

from __future__ import annotations

import uuid
from collections.abc import Callable
from functools import partial
from itertools import count

from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.properties.every_step import StepInvariants
from clickhouse_sim.simulation.scenarios.rows import RowChecker
from clickhouse_sim.simulation.scenarios.sql import SentBlock
from clickhouse_sim.simulation.scenarios.stored_rows import Name
from coordinator.core.processor import Transaction
from replica.api.commands import (
    BlockOutcome,
    Command,
    CreateTable,
    Engine,
)
from replica.protocol.macros import expanded_where_known
from replica.protocol.znodes import TableZnodes
from replica.replication.state.replicated import TableState
from replica.server.service.server import ServerConfig
from replica.storage.parts.file_names import table_folder


class ScenarioTables:
    """Implements `sql.Witness`. The invariants follow each replicated table.

    `on_broken` is called at the moment when one is violated.
    """

    def __init__(self, cluster: Callable[[], SimulatedCluster], *, disks_are_lost: bool, shards: int = 1) -> None:
        self.rows = RowChecker(cluster)
        self.on_broken: Callable[[PropertyBroken | None], None] = lambda broken: None
        self._shards = shards
        self.first: Name | None = None
        self._cluster = cluster
        self._disks_are_lost = disks_are_lost
        self._followed: dict[str, StepInvariants] = {}
        self._uuids = count(1 << 32)

    def new_uuid(self) -> str:
        return str(uuid.UUID(int=next(self._uuids), version=4))

    def executing(self, command: Command) -> None:
        self.rows.executing(command)
        if isinstance(command, CreateTable):
            self.first = self.first or (command.database, command.table)
            if command.engine is Engine.REPLICATED_MERGE_TREE:
                for number in range(1, self._shards + 1):
                    self._follow(command, f"{number:02}")

    def inserting(self, sent: SentBlock) -> None:
        self.rows.sent(sent)

    def inserted(self, sent: SentBlock, outcome: BlockOutcome) -> None:
        self.rows.answered(sent, outcome)

    def _follow(self, table: CreateTable, shard: str) -> None:
        macros = {
            **ServerConfig("", shard).macros,
            "database": table.database,
            "table": table.table,
            "uuid": table.uuid,
        }
        path = expanded_where_known(table.zookeeper_path, macros)
        if path not in self._followed:
            znodes, folder = TableZnodes(path), table_folder(table.database, table.table)
            invariants = StepInvariants(znodes, partial(self._is_safe, znodes), self._disks_are_lost, folder)
            invariants.on_broken = lambda: self.on_broken(invariants.broken)
            self._followed[path] = invariants

    def _is_safe(self, znodes: TableZnodes, replica: str, path: str) -> bool:
        """Look for the part in the replica's current folder, because its table may have been renamed."""
        if self._disks_are_lost:
            return True
        cluster = self._cluster()
        for server in cluster.world.running:
            for table in cluster.server(server).stored_tables():
                if isinstance(table, TableState) and table.znodes == znodes.replica(replica):
                    folder = table_folder(table.database, table.name)
                    return cluster.is_safe(server, f"{folder}/{path.rpartition('/')[2]}")
        return cluster.is_safe(replica, path)

    def follow(self, transaction: Transaction) -> None:
        for each in self._followed.values():
            each.follow(transaction)

    def moved(self, replica: str, source: str, target: str) -> None:
        for each in self._followed.values():
            each.moved(replica, source, target)

    def check(self) -> None:
        """Raises PropertyBroken."""
        for each in self._followed.values():
            if each.broken is not None:
                raise each.broken
