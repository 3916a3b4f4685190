"""The tables of a scenario: their invariants, and the rows that were acknowledged."""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import partial
from itertools import count

import pyarrow as pa

from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.properties.every_step import StepInvariants
from clickhouse_sim.simulation.scenarios.rows import RowLedger
from coordinator.core.processor import Transaction
from replica.api.commands import (
    AlterSettings,
    BlockOutcome,
    Command,
    CreateTable,
    Engine,
    InsertOptions,
    InsertStatus,
    OptimizeTable,
    SystemCommand,
)
from replica.api.errors import ClickHouseError
from replica.protocol.macros import expanded_where_known
from replica.protocol.plurals import counted
from replica.protocol.znodes import TableZnodes
from replica.replication.state.replicated import TableState
from replica.schema import conform
from replica.server.service.server import ServerConfig
from replica.storage.parts.file_names import table_folder

Name = tuple[str, str]


class ScenarioTables:
    """Implements `sql.Witness`. The invariants follow the replicated tables created before the first step.

    `on_broken` is called at the moment when one is violated.
    """

    def __init__(self, cluster: Callable[[], SimulatedCluster], *, disks_are_lost: bool, shards: int = 1) -> None:
        self.rows = RowLedger()
        self.on_broken: Callable[[PropertyBroken | None], None] = lambda broken: None
        self._shards = shards
        self.line = 0  # of the current step
        self.first: Name | None = None
        self._cluster = cluster
        self._disks_are_lost = disks_are_lost
        self._followed: dict[str, StepInvariants] = {}
        self._acknowledged: list[tuple[Name, int, pa.Table]] = []
        self._uuids = count(1 << 32)

    def new_uuid(self) -> str:
        return str(uuid.UUID(int=next(self._uuids), version=4))

    def executing(self, command: Command) -> None:
        self.rows.executing(command)
        if isinstance(command, CreateTable):
            self.first = self.first or (command.database, command.table)
            if not self.line and command.engine is Engine.REPLICATED_MERGE_TREE:
                for number in range(1, self._shards + 1):
                    self._follow(command, f"{number:02}")
        elif not isinstance(command, SystemCommand | OptimizeTable | AlterSettings):  # it may remove rows on purpose
            self._acknowledged = [each for each in self._acknowledged if each[0][1] != getattr(command, "table", "")]

    def inserting(self, table: Name, block: pa.Table, options: InsertOptions, number: int) -> None:
        if table == self.first:
            self.rows.sent(block, options.insert_deduplication_token, number)

    def inserted(self, table: Name, block: pa.Table, outcome: BlockOutcome) -> None:
        if table == self.first and outcome.status in (InsertStatus.STORED, InsertStatus.DUPLICATE):
            self.rows.acknowledged(block)
        if outcome.failure() is None:
            self._acknowledged.append((table, self.line, block))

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

    async def losses(self, cluster: SimulatedCluster) -> AsyncIterator[str]:
        """Describe the acknowledged rows that no running replica has, and the parts that were declared lost."""
        for name, line, block in self._acknowledged:
            if missing := await _missing_rows(cluster, name, block):
                yield f"{counted(missing, 'row')} of {name[1]}, acknowledged at line {line}: on no running replica"
        nodes = cluster.world.service.processor.tree.nodes()
        for path in self._followed:
            if (node := nodes.get(TableZnodes(path).lost_part_count)) and (lost := int(node.data or b"0")):
                yield f"{counted(lost, 'part')} of {path}: replaced by empty parts"


async def _missing_rows(cluster: SimulatedCluster, name: Name, block: pa.Table) -> int:
    """Return 0 for a table whose merges change rows, or that cannot be read."""
    missing: set[str] | None = None
    for server in map(cluster.server, cluster.world.running):
        with suppress(ClickHouseError):
            table = server.table(*name)
            if table.definition.merging_mode or table.definition.ttl:
                return 0
            sent = set(map(repr, conform(block, table.state.structure.schema).to_pylist()))
            stored = set(map(repr, (await server.scan(*name, block.column_names)).to_pylist()))
            missing = (sent if missing is None else missing) - stored
    return len(missing or ())
