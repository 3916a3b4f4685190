"""Build tables from a snapshot, recording each znode that cannot be read or decoded."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import TypeVar

from clickhouse_sim.inspector.model.entries import DecodedEntry, decode_entry, decode_part
from clickhouse_sim.inspector.model.servers import attach_servers
from clickhouse_sim.inspector.model.table import Lock, Mutation, Quorum, Replica, ServerState, Table
from clickhouse_sim.inspector.sources.discovery import name_in_host
from clickhouse_sim.inspector.sources.snapshot import NOT_RECORDED, Node, Snapshot, name_of, parent_of
from replica.api.errors import ClickHouseError
from replica.protocol.log_entry import INSERT_TYPES
from replica.protocol.mutation_entry import MutationEntry
from replica.protocol.znodes import TableZnodes, sequence_number
from replica.replication.quorum.status import QuorumStatus

T = TypeVar("T")

_NEWER_MUTATION_FIELDS = re.compile(rb"(\nalter version: -?[0-9]+)\n.*", re.DOTALL)

_NOTICING_SECONDS = 120  # four times the default session timeout


def decode_tables(snapshot: Snapshot) -> list[Table]:
    tables = [_Decoder(snapshot, path).decode() for path in snapshot.tables]
    attach_servers(tables, snapshot.servers)
    _mark_other_keepers(tables)
    return tables


def decode_log(snapshot: Snapshot, path: str) -> Table:
    """Return a table with nothing but its log."""
    return _Decoder(snapshot, path).decode_log()


class _Decoder:
    def __init__(self, snapshot: Snapshot, path: str) -> None:
        self._snapshot = snapshot
        self._table = Table(path, snapshot)
        self._paths = TableZnodes(path.rstrip("/"))

    def decode(self) -> Table:
        table, paths = self._table, self._paths
        self._require(paths.log, paths.replicas, paths.metadata, paths.columns, paths.block_numbers)
        table.replicas = [self._replica(name_of(path)) for path in self._children(paths.replicas)]
        self._log()
        table.mutations = list(self._all(self._children(paths.mutations), _mutation))
        table.quorums = list(self._all([paths.quorum_status, *self._children(paths.quorum_parallel)], _quorum))
        locks = [path for partition in self._children(paths.block_numbers) for path in self._children(partition)]
        table.locks = list(self._all(locks, _lock))
        return table

    def decode_log(self) -> Table:
        self._table.log = [self._entry(path) for path in self._children(self._paths.log)]
        return self._table

    def _replica(self, name: str) -> Replica:
        paths, problems = self._paths.replica(name), self._problems()
        replica = Replica(name, paths.root)
        self._require(paths.queue, paths.parts, paths.log_pointer)
        active = self._node(paths.is_active)
        if active is None or paths.is_active in self._snapshot.nodes:
            replica.is_active, replica.session = active is not None, active.stat.ephemeral_owner if active else 0
        replica.is_lost = self._decoded(paths.is_lost, _number) == 1
        replica.log_pointer = self._decoded(paths.log_pointer, _number)
        replica.queue = [self._entry(path) for path in self._children(paths.queue)]
        self._add_parts(replica, self._children(paths.parts))
        replica.is_complete = self._problems() == problems and not self._table.node(f"replicas/{name}").gap
        replica.table_name = self._decoded(paths.host, lambda _, node: name_in_host(node.text))
        replica.metadata_version = self._decoded(paths.metadata_version, _number)
        pointer = self._node(paths.mutation_pointer) or Node(b"")
        replica.mutation_pointer = None if pointer.data is None else pointer.text
        for path in (paths.metadata, paths.columns):
            self._node(path)
        return replica

    def _add_parts(self, replica: Replica, paths: list[str]) -> None:
        for path in paths:
            if (gap := self._snapshot.nodes[path].gap) not in ("", NOT_RECORDED):
                self._table.gaps[path] = gap
            if part := decode_part(name_of(path)):
                replica.registered[part] = path
            else:
                self._table.gaps[path] = "not a part name"
        # Covering parts go first, because the outdated parts below them may legally intersect.
        for part in sorted(replica.registered, key=lambda each: (-each.level, -each.mutation, each.min_block)):
            if other := replica.parts.intersecting(part):
                replica.intersections.append((other, part))
            else:
                replica.parts.add(part)

    def _log(self) -> None:
        table = self._table
        starts = {each: f"log-{each.log_pointer:010}" for each in table.replicas if each.log_pointer is not None}
        for path in self._children(self._paths.log):
            node, name = self._snapshot.nodes[path], name_of(path)
            if behind := [replica for replica, start in starts.items() if name >= start]:
                table.log.append(entry := self._entry(path))
                if self._follows_parts(path, entry):
                    table.later_entries.add(path)
                    continue
                for replica in behind:
                    replica.uncopied.append(entry)
                    replica.is_complete &= entry.entry is not None
            elif node.data is not None:
                table.log.append(decode_entry(name, node.data, node.stat))
        for replica in table.replicas:
            replica.is_complete &= not table.node("log").gap

    def _follows_parts(self, path: str, decoded: DecodedEntry) -> bool:
        """Whether the entry needs a part that was committed after the parts were listed. See capture.py.

        Other entries of that time are kept, because a drop explains why a listing lacks a part.
        """
        entry, log = decoded.entry, self._table.node("log")
        if entry is None or not 0 < log.stat.pzxid < self._snapshot.nodes[path].stat.czxid:
            return False
        needed = entry.virtual_parts if entry.type in INSERT_TYPES else entry.source_parts
        return not all(map(self._table.holders, needed))

    def _entry(self, path: str) -> DecodedEntry:
        node = self._snapshot.nodes[path]
        if node.data is None:
            entry = DecodedEntry(name_of(path), None, node.gap, self._snapshot.time)
        else:
            entry = decode_entry(name_of(path), node.data, node.stat)
        if entry.problem:
            self._table.gaps[path] = entry.problem
        return entry

    def _problems(self) -> int:
        return len(self._table.gaps) + len(self._table.missing)

    def _require(self, *paths: str) -> None:
        self._table.missing += [path for path in paths if self._node(path) is None]

    def _node(self, path: str) -> Node | None:
        node = self._snapshot.node(path)
        if node and node.gap:
            while path not in self._snapshot.nodes:
                path = parent_of(path)
            self._table.gaps[path] = node.gap
        return node

    def _children(self, path: str) -> list[str]:
        return [f"{path}/{name}" for name in (self._node(path) or Node()).children]

    def _decoded(self, path: str, decode: Callable[[str, Node], T]) -> T | None:
        node = self._node(path)
        if node is None or node.data is None:
            return None
        try:
            return decode(path, node)
        except (ClickHouseError, ValueError):
            self._table.gaps[path] = f"unknown format: {node.text[:60]!r}"
            return None

    def _all(self, paths: list[str], decode: Callable[[str, Node], T | None]) -> Iterator[T]:
        return (value for path in paths if (value := self._decoded(path, decode)) is not None)


def _number(path: str, node: Node) -> int:
    return int(node.text or 0)


def _mutation(path: str, node: Node) -> Mutation:
    entry = MutationEntry.from_znode(path, _NEWER_MUTATION_FIELDS.sub(rb"\1", node.data or b""))
    return Mutation(name_of(path), entry, node.stat.ctime / 1000)


def _quorum(path: str, node: Node) -> Quorum:
    return Quorum(QuorumStatus.parse(node.data or b""), name_of(path) == "status", node.stat.ctime / 1000)


def _lock(path: str, node: Node) -> Lock | None:
    if not (node.stat.ephemeral_owner or node.data):
        return None  # old ClickHouse releases leave an empty persistent znode for each abandoned number
    partition = name_of(parent_of(path))
    return Lock(path, partition, sequence_number(path), node.stat.ephemeral_owner, node.stat.ctime / 1000)


# --- servers that use another Keeper -------------------------------------------------------------------------


def _mark_other_keepers(tables: list[Table]) -> None:
    """Set `Replica.has_other_keeper` for the servers that have left these znodes behind and use another Keeper.

    A writable table without a session here is not enough: a server takes a moment to notice that its session has
    expired. One table must also have advanced without these znodes. All tables of a server share its Keeper, so that
    decides for its idle tables too.
    """
    suspects = [
        (table, replica, replica.server)
        for table in tables
        for replica in table.replicas
        if replica.server and replica.is_active is False and not replica.server.status["is_readonly"]
        if not table.snapshot.is_unsettled(table.path, replica.name)
    ]
    servers = {state.server for table, replica, state in suspects if _has_gone_on(table, replica, state)}
    for _, replica, state in suspects:
        replica.has_other_keeper = state.server in servers


def _has_gone_on(table: Table, replica: Replica, state: ServerState) -> bool:
    """Return whether the server has an active part that is not registered here, or has long ignored this log.

    With this Keeper, it would register each part before activating it, and copy each log entry at once.
    """
    if not replica.is_complete or "" in table.changed(replica):
        return False
    if any(row["rows"] and part not in replica.registered for part, row in state.active_parts.items()):
        return True
    is_behind = any(table.age(entry.time) > _NOTICING_SECONDS for entry in replica.uncopied)
    return is_behind and state.parts is not None and not state.status["is_session_expired"]
