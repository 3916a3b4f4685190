"""The send queues of Distributed tables, and the moves of parts between shards."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from clickhouse_sim.inspector.model.hosts import labels
from clickhouse_sim.inspector.model.table import Table, own_setting
from clickhouse_sim.inspector.sources.discovery import TableName, is_named
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport, Snapshot
from clickhouse_sim.inspector.sources.targets import definitions_of, distributed_target
from replica.api.errors import CannotParseText
from replica.protocol.part_move import PartMove, parse_pins

_SHARD = re.compile(r"/shard([0-9]+)_[^/]*/?$")


@dataclass(frozen=True, slots=True)
class SendQueue:
    """A server's row of system.distribution_queue. `reached_limit` is an exceeded bytes_to_throw_insert."""

    server: str
    row: Row
    reached_limit: int = 0
    target: TableName | None = None  # the local table

    @property
    def table_name(self) -> TableName:
        return self.row["database"], self.row["table"]

    @property
    def destination(self) -> str:
        return f"shard {found[1]}" if (found := _SHARD.search(self.row["data_path"])) else "a shard"

    @property
    def is_refused_by_view(self) -> bool:
        """The local table may then have stored the rows, and only its deduplication ids make the retry harmless."""
        return bool(self.row["data_files"]) and "while pushing to view" in self.row["last_exception"]


@dataclass(frozen=True, slots=True)
class Move:
    """An unfinished task in a source table. `move` is None if it cannot be read. `since` is its last progress."""

    table: Table
    task: str
    move: PartMove | None
    since: float


def send_queues(snapshot: Snapshot) -> list[SendQueue]:
    """Return those that the snapshot's scope selects."""
    return [queue for queue in all_send_queues(snapshot) if _is_selected(queue, snapshot)]


def all_send_queues(snapshot: Snapshot) -> list[SendQueue]:
    names = labels(snapshot)
    return [queue for report in snapshot.servers for queue in _send_queues(report, names[report.name])]


def _is_selected(queue: SendQueue, snapshot: Snapshot) -> bool:
    """The name of a local table selects the queues that hold rows for it."""
    if not snapshot.scope or queue.table_name[0] == snapshot.named_database:
        return True
    return is_named(filter(None, (queue.table_name, queue.target)), snapshot.scope)


def _send_queues(report: ServerReport, label: str) -> Iterator[SendQueue]:
    rows = report.rows.get("distribution_queue", ())
    definitions = definitions_of(report)
    sizes: Counter[TableName] = Counter()
    for row in rows:
        sizes[row["database"], row["table"]] += row["data_compressed_bytes"]
    for row in rows:
        name = row["database"], row["table"]
        limit = own_setting(definitions.get(name), "bytes_to_throw_insert") or 0
        target = distributed_target(definitions[name]) if name in definitions else None
        yield SendQueue(label, row, limit if sizes[name] > limit else 0, target[1] if target else None)


def unfinished_moves(table: Table) -> list[Move]:
    """Return them in the order in which they run."""
    found = []
    for task in table.node("part_moves_shard").children:
        path = f"part_moves_shard/{task}"
        node = table.node(path)
        try:
            move = PartMove.parse(node.data or b"", path)
        except CannotParseText:
            move = None
        if move is None or not move.state.is_final:
            logged = (table.node(f"{path}/{name}") for name in node.children if name.startswith("log_"))
            found.append(Move(table, task, move, max(each.stat.ctime for each in (node, *logged)) / 1000))
    return found


def has_pinned_parts(table: Table) -> bool:
    try:
        return bool(parse_pins(table.node("pinned_part_uuids").data or b"", ""))
    except CannotParseText:
        return False


def sharded_tables(tables: Sequence[Table]) -> dict[str, list[Table]]:
    """Return the shards of each table name that has several."""
    by_name = defaultdict(list)
    for table in sorted(tables, key=lambda each: (each.name, each.path)):
        by_name[table.name].append(table)
    return {name: shards for name, shards in by_name.items() if len(shards) > 1}
