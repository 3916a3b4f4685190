"""The fault `lag` of a throwaway cluster. Everything here runs on the cluster's event loop.

A lagging replica copies the log but postpones every entry of its queue, which ClickHouse allows: nothing bounds
replication lag. Its lag of a table ends when a statement waits for it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from coordinator.clients.local_service import LocalService
from replica.api.commands import Action
from replica.api.errors import BadArguments
from replica.api.fault_points import Point
from replica.protocol.znodes import TableZnodes
from replica.replication.quorum.status import QuorumStatus
from replica.replication.state.replicated import TableState
from replica.server.service.server import Server

_STOP_FETCHES = (Action.FETCHES, Action.REPLICATION_QUEUES, Action.PULLING_REPLICATION_LOG)


@dataclass(eq=False, slots=True)
class _Hold:
    """The lag of one server. Tables are named by their ZooKeeper path, which survives RENAME."""

    server: str
    path: str  # empty for all tables, including later ones
    awaited: set[str] = field(default_factory=set)

    def covers(self, server: str, path: str) -> bool:
        return server == self.server and self.path in ("", path) and path not in self.awaited


class Lag:
    """`running` returns the running servers by name. A server still lags after a restart."""

    def __init__(self, service: LocalService, running: Callable[[], Mapping[str, Server]]) -> None:
        self._service = service
        self._running = running
        self._holds: list[_Hold] = []

    def begin(self, servers: Sequence[str], table: str, seconds: float) -> None:
        """Hold `table` (`db.name`; empty for all) on these servers, for at most `seconds`. Raises BadArguments."""
        if table:
            copies = [(name, state) for name, state in self._copies() if name in servers and state.full_name == table]
            if not copies:
                raise BadArguments(
                    f"There is no replicated table {table} on {' or '.join(servers)}. Create it first, or omit the "
                    "table so that all tables lag"
                )
            holds = [_Hold(name, state.znodes.table.root) for name, state in copies]
        else:
            holds = [_Hold(name, "") for name in servers]
        self._holds += holds
        # A client that only polls, as for `is_done` in system.mutations, reports no wait.
        asyncio.get_running_loop().call_later(seconds, self.end, holds)

    def end(self, holds: Sequence[_Hold] | None = None) -> None:
        """End these holds, by default all."""
        if self._holds:
            self._holds = [] if holds is None else [each for each in self._holds if each not in holds]
            for _, state in self._copies():
                state.queue_changed.set()

    def holds(self, server: str, path: str) -> bool:
        return any(each.covers(server, path) for each in self._holds)

    def reach(self, point: Point, path: str) -> None:
        """Release the replicas that a statement is about to wait for. See `FaultPoints.reach`."""
        if not self._holds:
            return
        if point is Point.BEFORE_WAIT:
            for name, state in self._copies():
                if state.znodes.root == path:
                    self._release(name, state)
        elif point is Point.BEFORE_QUORUM:
            for status in self._pending_quorums(TableZnodes(path)):
                self._release_for_quorum(path, status)

    def _release_for_quorum(self, path: str, status: QuorumStatus) -> None:
        """Release only as many replicas as the quorum needs beyond those that do not lag."""
        candidates = [
            (name, state)
            for name, state in self._copies(path)
            if state.znodes.name not in status.replicas and not any(map(state.blockers.is_stopped, _STOP_FETCHES))
        ]
        candidates.sort(key=lambda copy: (self.holds(copy[0], path), copy[0]))
        for name, state in candidates[: status.required - len(status.replicas)]:
            self._release(name, state)

    def _pending_quorums(self, table: TableZnodes) -> list[QuorumStatus]:
        tree = self._service.processor.tree
        paths = [table.quorum_status]
        if tree.node(table.quorum_parallel):
            paths += [f"{table.quorum_parallel}/{name}" for name in tree.names(table.quorum_parallel)]
        return [QuorumStatus.parse(node.data) for node in map(tree.node, paths) if node and node.data]

    def _release(self, server: str, state: TableState) -> None:
        for hold in self._holds:
            if hold.server == server:
                hold.awaited.add(state.znodes.table.root)
        state.queue_changed.set()

    def _copies(self, path: str = "") -> Iterator[tuple[str, TableState]]:
        """Yield each running server with its replicated tables, or with the one at `path`."""
        for name, server in self._running().items():
            for state in server.stored_tables():
                if isinstance(state, TableState) and path in ("", state.znodes.table.root):
                    yield name, state
