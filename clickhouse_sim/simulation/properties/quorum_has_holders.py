"""A quorum completes only if enough replicas have the part, and fails only if no active replica has it.

Holders are derived from the part znodes, not from the quorum's status znode.
"""

from __future__ import annotations

from clickhouse_sim.simulation.model.places import TableTransaction
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.part_holders import PartHolders
from coordinator.core.tree import DataSet, NodeCreated, NodeDeleted
from replica.protocol.part_name import PartName
from replica.replication.quorum.status import QuorumStatus

NAME = INVARIANTS.add("a completed quorum has enough copies")


class QuorumHasHolders:
    """Also: what was given up does not come back. A part that was dropped meanwhile needs no holders.

    `holders` follow every transaction before this does.
    """

    def __init__(self, holders: PartHolders) -> None:
        self._holders = holders
        self._waiting: dict[tuple[str, ...], QuorumStatus] = {}
        self._failed: set[PartName] = set()

    def follow(self, transaction: TableTransaction) -> None:
        ended: list[QuorumStatus] = []
        failed: list[PartName] = []
        for where, change in transaction.changes:
            match where, change:
                case ["quorum", "status"] | ["quorum", "parallel", _], NodeCreated(data=data) | DataSet(data=data):
                    self._waiting[where] = QuorumStatus.parse(data or b"")
                case ["quorum", "status"] | ["quorum", "parallel", _], NodeDeleted():
                    ended.append(self._waiting.pop(where))
                case ["quorum", "failed_parts", name], NodeCreated():
                    failed.append(PartName.parse(name))
                case ["quorum", "failed_parts", name], NodeDeleted():
                    self._failed.discard(PartName.parse(name))  # FORGET PARTITION: its names come again
        for status in ended:
            self._check(status, status.part in failed)
        self._failed.update(failed)
        self._check_not_back(transaction)

    def _check(self, status: QuorumStatus, failed: bool) -> None:
        part = status.part
        if self._holders.is_dropped(part):
            return
        having = list(self._holders.of(part))
        if failed and (alive := [name for name in having if name in self._holders.active]):
            raise PropertyBroken(
                NAME, f"the quorum of part {part} was marked as failed although {', '.join(alive)} had the part"
            )
        if not failed and len(having) < status.required:
            raise PropertyBroken(
                NAME, f"the quorum of part {part} requires {status.required} replicas but completed with {having}"
            )

    def _check_not_back(self, transaction: TableTransaction) -> None:
        """No replica that is active registers a part that was given up before."""
        for where, change in transaction.changes:
            match where, change:
                case ["replicas", replica, "parts", name], NodeCreated() if replica in self._holders.active:
                    if PartName.parse(name) in self._failed:
                        raise PropertyBroken(NAME, f"{replica} has part {name}, which failed its quorum")
