"""Finds the step at which a row of a scenario's first table is lost or duplicated.

A block that is sent again with the same rows and token is a retry, so its rows are expected once. A row is duplicated
if a query that reads one replica of each shard can get more copies of it than all distinct blocks have together. It
is lost if its insert was acknowledged and no replica has it in a part on its disk, whether that replica runs or not.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable

import pyarrow as pa

from clickhouse_sim.simulation.frames.frame import RowCheck
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.world.disk_image import DiskImage
from clickhouse_sim.simulation.world.events import Event, Kind
from clickhouse_sim.simulation.world.peers import table_to_bytes
from replica.api.commands import (
    AlterSettings,
    Command,
    CreateTable,
    CreateView,
    OptimizeTable,
    SystemCommand,
)
from replica.api.errors import ClickHouseError
from replica.protocol.part_name import PartName
from replica.protocol.plurals import counted
from replica.protocol.quoting import abbreviated
from replica.replication.state.replicated import TableState
from replica.replication.state.stored_table import StoredTable
from replica.schema import TableSchema, conform
from replica.storage.parts.file_names import table_folder
from replica.storage.parts.part_codec import ArrowCodec
from replica.storage.parts.part_files import read_part
from replica.storage.parts.part_store import PartState
from replica.storage.runtime.environment import PartFiles

MOST_ROWS = 10_000

Files = tuple[tuple[str, bytes], ...]


class RowLedger:
    """`definition` is that of the first table. Rows are compared in the columns that all blocks have."""

    def __init__(self) -> None:
        self.definition: CreateTable | None = None
        self._schema: TableSchema | None = None
        self._why_not_checked = ""
        self._sent: set[tuple[bytes, str, int]] = set()  # each block, its token and its number in the statement
        self._blocks: list[pa.Table] = []
        self._acknowledged: list[pa.Table] = []
        self._columns: list[str] = []
        self._expected: Counter[str] = Counter()
        self._needed: set[str] = set()
        self._parts: dict[Files, list[str]] = {}
        self._visible: dict[str, list[PartName]] = {}  # kept while a server is down
        self._shards: dict[str, str] = {}  # of each server: its table's path, or else the name of its shard
        self._compared: object = None
        self._counted = 0, 0
        self._found = 0, 0
        self._result = RowCheck()

    def executing(self, command: Command) -> None:
        if isinstance(command, CreateTable):
            self.definition = self.definition or command
        elif self._may_change_rows(command):
            self._why_not_checked = "after a statement that may add, change or remove them"

    def _may_change_rows(self, command: Command) -> bool:
        if self.definition is None:
            return False
        if isinstance(command, CreateView):
            return command.target_table == self.definition.table
        if isinstance(command, OptimizeTable):
            return command.deduplicate
        return not isinstance(command, SystemCommand | AlterSettings)

    def sent(self, block: pa.Table, token: str, number: int) -> None:
        if self._why_not_checked:
            return
        key = table_to_bytes(block), token, number  # as bytes, because NaN differs from itself
        if key not in self._sent:
            self._sent.add(key)
            self._blocks.append(block)
        if sum(block.num_rows for block in self._blocks) > MOST_ROWS:
            self._why_not_checked = f"beyond {MOST_ROWS:,} rows"

    def acknowledged(self, block: pa.Table) -> None:
        self._acknowledged.append(block)

    def check(self, cluster: SimulatedCluster) -> tuple[RowCheck, list[Event]]:
        """Return the state of the rows, and an alarm for those that are newly lost or duplicated."""
        assert self.definition is not None
        name = self.definition.database, self.definition.table
        for server in cluster.world.running:
            for table in cluster.server(server).stored_tables():
                if (table.database, table.name) == name:
                    self._look_at(server, table, cluster)
        if self._why_not_checked:
            return self._not_checked()
        folder, images = table_folder(*name), cluster.world.images
        on_disk = {server: image.names(folder) if image.exists(folder) else [] for server, image in images.items()}
        state = on_disk, dict(self._visible), cluster.world.running, len(self._blocks), len(self._acknowledged)
        if state == self._compared:
            return self._result, []
        self._compared = state
        self._count_blocks()
        stored = {
            server: {
                part: self._rows(images[server], f"{folder}/{part}")
                for part in map(PartName.try_parse, names)
                if part
            }
            for server, names in on_disk.items()
        }
        return self._judge(self.definition.table, stored)

    def _not_checked(self) -> tuple[RowCheck, list[Event]]:
        return RowCheck(f"Rows are not checked {self._why_not_checked}."), []

    def _look_at(self, server: str, table: StoredTable, cluster: SimulatedCluster) -> None:
        """Note the parts that queries read. A committed part counts even before its replica gets the reply."""
        self._schema = table.structure.schema
        if table.definition.merging_mode or table.definition.ttl:
            self._why_not_checked = "in a table whose merges change them"
        visible, tree = list(table.store.active), cluster.world.service.processor.tree
        self._shards[server] = cluster.config(server).shard
        if isinstance(table, TableState):
            self._shards[server] = table.znodes.table.root
            for part in table.store.parts():
                is_committed = part.state is PartState.PRE_ACTIVE and tree.node(table.znodes.part(str(part.name)))
                if is_committed and all(part.name.is_disjoint(other) for other in visible):
                    visible.append(part.name)
        self._visible[server] = visible

    def _count_blocks(self) -> None:
        """Add the blocks since the last call. One with fewer columns makes everything be counted again."""
        if not self._blocks:
            return
        columns = [
            column
            for column in self._blocks[0].column_names
            if all(column in block.column_names for block in self._blocks)
        ]
        if columns != self._columns:
            self._columns, self._counted = columns, (0, 0)
            self._expected, self._needed, self._parts = Counter(), set(), {}
        blocks, acknowledged = self._counted
        self._expected.update(row for block in self._blocks[blocks:] for row in self._block_rows(block))
        self._needed.update(row for block in self._acknowledged[acknowledged:] for row in self._block_rows(block))
        self._counted = len(self._blocks), len(self._acknowledged)

    def _block_rows(self, block: pa.Table) -> list[str]:
        assert self._schema is not None
        try:
            return self._texts(conform(block, self._schema))
        except ClickHouseError:  # the replica refuses it too
            return []

    def _rows(self, image: DiskImage, path: str) -> list[str]:
        files = tuple(image.read_folder(path).items())
        if files not in self._parts:
            try:
                self._parts[files] = self._texts(read_part(PartFiles(files), ArrowCodec()))
            except ClickHouseError:  # it is broken
                self._parts[files] = []
        return self._parts[files]

    def _texts(self, rows: pa.Table) -> list[str]:
        columns = [rows.column(name).to_pylist() for name in self._columns if name in rows.column_names]
        return [f"({', '.join(_literal(column[row]) for column in columns)})" for row in range(rows.num_rows)]

    def _judge(self, table: str, stored: dict[str, dict[PartName, list[str]]]) -> tuple[RowCheck, list[Event]]:
        found = {row for parts in stored.values() for rows in parts.values() for row in rows}
        if not found <= self._expected.keys():
            self._why_not_checked = "in a table that also gets them through another one"
            return self._not_checked()
        lost = self._needed - found
        extra = self._surplus(stored)
        duplicated = {row for rows in extra.values() for row in rows}
        texts, alarms = [], []
        if lost:
            texts.append(f"LOST: {_described(lost)}, acknowledged but on no replica's disk.")
            if len(lost) > self._found[0]:
                alarms.append(Event(Kind.LOSES_ROWS, "checker", texts[-1]))
        if duplicated:
            texts.append(f"DUPLICATED: {_described(duplicated)}, on {', '.join(extra)}.")
            if len(duplicated) > self._found[1]:
                alarms.append(Event(Kind.DUPLICATES_ROWS, "checker", texts[-1]))
        self._found = len(lost), len(duplicated)
        self._result = RowCheck(" ".join(texts) or f"No lost or duplicated rows in {table}.", is_alarm=bool(texts))
        return self._result, alarms

    def _surplus(self, stored: dict[str, dict[PartName, list[str]]]) -> dict[str, list[str]]:
        """Return the duplicated rows of each server that has any."""
        copies = {
            server: Counter(row for part in self._visible[server] for row in parts.get(part, ()))
            for server, parts in stored.items()
            if server in self._visible
        }
        in_shard: defaultdict[str, Counter[str]] = defaultdict(Counter)
        for server, counts in copies.items():
            in_shard[self._shards[server]] |= counts
        total = sum(in_shard.values(), Counter[str]())
        surplus = {}
        for server, counts in copies.items():
            elsewhere = total - in_shard[self._shards[server]]
            if rows := [row for row, count in counts.items() if count + elsewhere[row] > self._expected[row]]:
                surplus[server] = rows
        return surplus


def _literal(value: object) -> str:
    return repr(value).removeprefix("b") if isinstance(value, bytes | str) else str(value)


def _described(rows: Iterable[str]) -> str:
    first, *others = sorted(rows)
    example = abbreviated(first, 60)
    return f"{counted(len(others) + 1, 'row')}, such as {example}" if others else f"the row {example}"
