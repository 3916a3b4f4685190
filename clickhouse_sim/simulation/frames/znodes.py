"""Reads the coordinator's part of a picture from its tree."""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache

from clickhouse_sim.simulation.frames.frame import BlockId, Lock, LogRow, Pointer, Quorum, Rows, Znodes
from clickhouse_sim.timeline.requests import short_ids
from coordinator.core.tree import Tree
from replica.api.errors import ClickHouseError
from replica.dedup.hashes import HashKind
from replica.protocol.log_entry import LogEntry
from replica.protocol.znodes import ReplicaZnodes, TableZnodes
from replica.replication.quorum.status import QuorumStatus

SHOWN_ROWS = 12


def read_znodes(tree: Tree, table: TableZnodes, owners: Mapping[int, str], window: int | None) -> Znodes:
    """`owners` has the client of each session."""
    log = sorted(tree.names(table.log))
    entries = tuple(log_row(name, text_of(tree, f"{table.log}/{name}")) for name in log[-SHOWN_ROWS:])
    pointers = tuple(_pointer(tree, table.replica(name)) for name in sorted(tree.names(table.replicas)))
    return Znodes(
        table.root,
        Rows(len(log), entries),
        pointers,
        _locks(tree, table, owners),
        _ids(tree, table),
        window,
        _quorums(tree, table),
    )


def text_of(tree: Tree, path: str) -> str:
    """Return a znode's data, or an empty string if it does not exist."""
    node = tree.node(path)
    return "" if node is None else (node.data or b"").decode("utf-8", "replace")


@lru_cache(maxsize=1000)
def log_row(name: str, text: str) -> LogRow:
    try:
        return entry_row(name, LogEntry.parse(text))
    except ClickHouseError:
        return LogRow(name, "UNKNOWN", "", "", "cannot be read")


def source_parts(text: str) -> list[str]:
    try:
        return [str(part) for part in LogEntry.parse(text).source_parts]
    except ClickHouseError:
        return []


def entry_row(name: str, entry: LogEntry) -> LogRow:
    sources = [str(part) for part in entry.source_parts]
    if len(sources) > 3:
        sources[1:-1] = [f"{len(sources) - 2} more"]
    detail = f"of {', '.join(sources)}" if sources else ""
    return LogRow(name, str(entry.type), str(entry.new_part or entry.drop_range or ""), entry.source_replica, detail)


def _pointer(tree: Tree, replica: ReplicaZnodes) -> Pointer:
    state = "inactive" if tree.node(replica.is_active) is None else "active"
    if text_of(tree, replica.is_lost) == "1":
        state = "lost"
    pointer = text_of(tree, replica.log_pointer) or "0"
    return Pointer(replica.name, int(pointer) if pointer.isdecimal() else None, state)


def _locks(tree: Tree, table: TableZnodes, owners: Mapping[int, str]) -> Rows[Lock]:
    locks = [
        Lock(partition, name, node.owner, owners.get(node.owner, ""))
        for partition in tree.names(table.block_numbers)
        for name in tree.names(table.partition(partition))
        if (node := tree.node(f"{table.partition(partition)}/{name}"))
    ]
    return Rows(len(locks), tuple(sorted(locks)[:SHOWN_ROWS]))


def _quorums(tree: Tree, table: TableZnodes) -> tuple[Quorum, ...]:
    parallel = sorted(tree.names(table.quorum_parallel))[:SHOWN_ROWS]
    quorums = []
    for path in (table.quorum_status, *(f"{table.quorum_parallel}/{name}" for name in parallel)):
        try:
            status = QuorumStatus.parse(text_of(tree, path).encode())
        except ClickHouseError:  # there is none
            continue
        others = set(tree.names(table.replicas)) - status.replicas
        quorums.append(
            Quorum(str(status.part), status.required, tuple(sorted(status.replicas)), tuple(sorted(others)))
        )
    return tuple(quorums)


def _ids(tree: Tree, table: TableZnodes) -> Rows[BlockId]:
    total, newest = 0, []
    for folder in map(table.deduplication_directory, HashKind):
        names = tree.names(folder)
        total += len(names)
        for name in names[-SHOWN_ROWS:]:
            path = f"{folder}/{name}"
            newest.append((tree.stat(path).czxid, BlockId(short_ids(name), text_of(tree, path))))
    return Rows(total, tuple(block_id for _, block_id in sorted(newest, reverse=True)[:SHOWN_ROWS]))
