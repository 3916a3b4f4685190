"""A session sends no redundant requests, because request throughput is the coordinator's first limit.

A copied log entry is not read again, and a queue entry is removed once. A block number costs at most three requests:
allocation, commit, and release if the commit is refused.
"""

from __future__ import annotations

from collections import Counter

from clickhouse_sim.simulation.model.places import place
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.clients.local_service import Exchange
from coordinator.core import requests as ask
from coordinator.core.codes import ErrorCode
from coordinator.primitives.paths import parent_path
from replica.protocol.znodes import TableZnodes, sequence_number

NAME = INVARIANTS.add("no redundant coordinator requests")

_REQUESTS_AFTER_THE_FIRST = 2


class NoRedundantRequests:
    """Hears every request and reply; a session begins with no knowledge."""

    def __init__(self, table: TableZnodes) -> None:
        self._table = table
        self._asked: dict[tuple[int, int], ask.Multi | ask.Delete] = {}
        self._copied_up_to: dict[int, int] = {}
        self._removed: set[tuple[int, str]] = set()
        self._about_locks: Counter[tuple[int, str]] = Counter()

    def hear(self, exchange: Exchange) -> None:
        """Raises PropertyBroken."""
        match exchange.message:
            case ask.Reply(_, error, body):
                answered = self._asked.pop((exchange.session_id, exchange.xid), None) if self._asked else None
                if answered is not None and error == ErrorCode.OK and not isinstance(body, ask.MultiRefused):
                    self._learn(exchange.session_id, answered)
            case ask.GetData(path):
                self._check_read(exchange.session_id, path)
            case ask.MultiRead(reads):
                for read in reads:
                    self._check_read(exchange.session_id, read.path)
            case ask.Multi() | ask.Delete() as request:
                self._asked[exchange.session_id, exchange.xid] = request
                for path in self._deleted(request):
                    self._check_delete(exchange.session_id, path)

    def _check_read(self, session: int, path: str) -> None:
        match place(self._table, path):
            case ["log", name] if sequence_number(name) < self._copied_up_to.get(session, 0):
                raise PropertyBroken(NAME, f"session {session} reads {path} again after copying it")

    def _check_delete(self, session: int, path: str) -> None:
        if (session, path) in self._removed:
            raise PropertyBroken(NAME, f"session {session} removes {path} a second time")
        if self._is_lock(path):
            self._about_locks[session, path] += 1
            if self._about_locks[session, path] > _REQUESTS_AFTER_THE_FIRST:
                raise PropertyBroken(NAME, f"session {session} needs more than three requests for {path}")

    def _deleted(self, request: ask.Multi | ask.Delete) -> list[str]:
        """Return the locks and queue entries that a request deletes."""
        operations = request.operations if isinstance(request, ask.Multi) else (request,)
        paths = [each.path for each in operations if isinstance(each, ask.Delete)]
        return [path for path in paths if self._is_lock(path) or self._is_queue_entry(path)]

    def _is_lock(self, path: str) -> bool:
        pieces = place(self._table, path)
        return len(pieces) == 3 and pieces[0] == "block_numbers"

    def _is_queue_entry(self, path: str) -> bool:
        pieces = place(self._table, path)
        return len(pieces) == 4 and pieces[0] == "replicas" and pieces[2] == "queue"

    def _learn(self, session: int, request: ask.Multi | ask.Delete) -> None:
        # Locks are exempt: DROP PARTITION removes an insert's lock, which the insert learns at commit.
        self._removed.update((session, path) for path in self._deleted(request) if self._is_queue_entry(path))
        if not isinstance(request, ask.Multi):
            return
        for operation in request.operations:
            match operation, place(self._table, operation.path):
                case ask.SetData(data=data), ["replicas", _, "log_pointer"]:
                    self._copied_up_to[session] = int(data or b"0")
                case ask.Delete(path=partition), ["block_numbers", _]:  # FORGET PARTITION: numbers start again
                    for lock in [each for each in self._about_locks if parent_path(each[1]) == partition]:
                        del self._about_locks[lock]
                case ask.Create(), ["replicas", _, "queue"]:  # of a new replica: it begins with no knowledge
                    self._copied_up_to.pop(session, None)
                    self._removed = {each for each in self._removed if parent_path(each[1]) != operation.path}
