"""Crashes after a block is stored in its table and before it reaches the views' targets."""

from __future__ import annotations

from clickhouse_sim.simulation.faults.at_a_moment import CRASH, AtAMoment
from clickhouse_sim.simulation.faults.kinds import Scene
from clickhouse_sim.simulation.model.places import entry_of, place
from coordinator.core.processor import Transaction
from coordinator.core.tree import NodeCreated
from replica.protocol.log_entry import EntryType
from replica.protocol.znodes import TableZnodes

_ONE_OF = 12
_AFTER = tuple(milliseconds / 1000 for milliseconds in range(120))


class CrashBetween(AtAMoment):
    """Crashes a replica shortly after it commits an insert into the table, for one commit in twelve."""

    def __init__(self, scene: Scene, table: TableZnodes) -> None:
        super().__init__(scene, CRASH, "crash between table and view", _ONE_OF, _AFTER)
        self._table = table

    def follow(self, transaction: Transaction) -> None:
        for change in transaction.changes:
            match place(self._table, getattr(change, "path", "")), change:
                case ["log", _], NodeCreated(data=data):
                    entry = entry_of(data)
                    if entry is not None and entry.type is EntryType.GET_PART and entry.source_replica:
                        self.comes(entry.source_replica)
