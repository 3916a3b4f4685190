"""An insert with a known id is deduplicated in its first round trip and allocates no block number.

A released number leaves a gap that merges must check, and a second round trip doubles the cost of a retry. A commit
may conflict only with an id that was created after the block number.
"""

from __future__ import annotations

from clickhouse_sim.simulation.model.places import ID_DIRECTORIES, TableTransaction, place
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.clients.local_service import Exchange
from coordinator.core import requests as ask
from coordinator.core.codes import ErrorCode
from coordinator.core.tree import NodeCreated
from replica.protocol.znodes import TableZnodes

NAME = INVARIANTS.add("a duplicate allocates no block number")


class KnownBlocksTakeNoNumber:
    """Compares when the lock of a refused commit was made with when the id was that it met."""

    def __init__(self, table: TableZnodes) -> None:
        self._table = table
        self._made: dict[str, int] = {}
        self._commits: dict[tuple[int, int], ask.Multi] = {}

    def follow(self, transaction: TableTransaction) -> None:
        for _, change in transaction.changes:
            if isinstance(change, NodeCreated) and (self._is_id(change.path) or self._is_lock(change.path)):
                self._made[change.path] = transaction.zxid

    def hear(self, exchange: Exchange) -> None:
        match exchange.message:
            case ask.Reply(_, _, body) if self._commits:
                multi = self._commits.pop((exchange.session_id, exchange.xid), None)
                if multi and isinstance(body, ask.MultiRefused) and body.code is ErrorCode.NODE_EXISTS:
                    self._check(self._lock(multi), multi.operations[body.index].path)
            case ask.Multi() as multi if self._lock(multi):
                self._commits[exchange.session_id, exchange.xid] = multi

    def _check(self, lock: str, met: str) -> None:
        if self._is_id(met) and self._made.get(met, 0) < self._made.get(lock, 0):
            raise PropertyBroken(NAME, f"{lock} was allocated although {met} already existed")

    def _lock(self, multi: ask.Multi) -> str:
        """The lock that the commit of an insert frees, "" for another multi."""
        freed = (each.path for each in multi.operations if isinstance(each, ask.Delete) and self._is_lock(each.path))
        return next(freed, "")

    def _is_id(self, path: str) -> bool:
        pieces = place(self._table, path)
        return len(pieces) == 2 and pieces[0] in ID_DIRECTORIES

    def _is_lock(self, path: str) -> bool:
        pieces = place(self._table, path)
        return len(pieces) == 3 and pieces[0] == "block_numbers"
