"""Delays a commit until another replica is selecting a merge.

A replica is paused while it holds a block number, and later blocks overtake it. When another replica has just read
the log to select a merge, that one is paused and the first resumes. The late block is then logged after the read, and
its lock is released before the locks are listed.
"""

from __future__ import annotations

import asyncio
from contextvars import copy_context

from clickhouse_sim.simulation.faults.kinds import Scene
from clickhouse_sim.simulation.model.places import place
from coordinator.clients.local_service import Exchange
from coordinator.core import requests as ask
from coordinator.core.processor import Transaction
from coordinator.core.tree import NodeCreated, NodeDeleted
from replica.protocol.znodes import TableZnodes

_EVERY_OTHER = (False, True)
_RESUME = "time until a replica resumes"
_AFTER_MS = range(50)
_LONGEST_SECONDS = 8.0  # every session outlives it


class LateBlock:
    """This applies to every second block number, unless a process is paused at that moment.

    Pauses are short, so they may continue after healing, until `end`.
    """

    def __init__(self, scene: Scene, table: TableZnodes) -> None:
        """`_late` is the replica that is paused while it holds the block number `_lock`."""
        self._scene = scene
        self._table = table
        self._context = copy_context()  # its timers run while processes are paused
        self._clients: dict[int, str] = {}
        self._looks: set[tuple[int, int]] = set()
        self._late = ""
        self._lock = "", 0
        self._is_overtaken = False
        self._still: dict[str, asyncio.TimerHandle] = {}
        self._ended = False

    def hear(self, exchange: Exchange) -> None:
        """Detect a replica that lists the log to select a merge. A replica that only pulls the log sets a watch."""
        request = exchange.session_id, exchange.xid
        self._clients[exchange.session_id] = exchange.client
        match exchange.what, exchange.message:
            case "request", ask.GetChildren(path=self._table.log, watch=False):
                self._looks.add(request)
            case "reply", _ if request in self._looks:
                self._looks.discard(request)
                self._has_looked(exchange.client)

    def follow(self, transaction: Transaction) -> None:
        """Fits `World.follow`."""
        for change in transaction.changes:
            match place(self._table, getattr(change, "path", "")), change:
                case ["block_numbers", partition, lock], NodeCreated(owner=owner):
                    self._taken(self._clients.get(owner, ""), (partition, _number(lock)))
                case ["block_numbers", partition, lock], NodeDeleted():
                    self._freed((partition, _number(lock)))

    def end(self) -> None:
        """Resume all processes and stop pausing them."""
        self._ended = True
        for name in sorted(self._still):
            self._go_on(name)

    def _taken(self, name: str, lock: tuple[str, int]) -> None:
        if self._still or self._ended or name not in self._scene.world.running:
            return
        if self._scene.chance.choose("late block", _EVERY_OTHER):
            self._late, self._lock, self._is_overtaken = name, lock, False
            self._stand_still(name)

    def _freed(self, lock: tuple[str, int]) -> None:
        self._is_overtaken |= lock[0] == self._lock[0] and lock > self._lock
        if lock == self._lock and not self._late:
            for name in sorted(self._still):
                self._later(name, self._scene.chance.choose(_RESUME, _AFTER_MS) / 1000)

    def _has_looked(self, name: str) -> None:
        late = self._late
        if late and self._is_overtaken and name != late and name in self._scene.world.running:
            self._stand_still(name)
            self._go_on(late)

    def _stand_still(self, name: str) -> None:
        self._scene.world.pause(name)
        self._later(name, _LONGEST_SECONDS)

    def _later(self, name: str, seconds: float) -> None:
        if name in self._still:
            self._still[name].cancel()
        loop = asyncio.get_running_loop()
        self._still[name] = loop.call_later(seconds, self._go_on, name, context=self._context)

    def _go_on(self, name: str) -> None:
        self._still.pop(name).cancel()
        if name == self._late:
            self._late = ""
        self._scene.world.resume(name)


def _number(lock: str) -> int:
    return int(lock.rpartition("-")[2])
