"""An insert with a quorum of N is acknowledged only while N replicas have its parts.

After an earlier acknowledgement, a single crash could lose the block. Holders are counted at the time of the response
from part znodes and files on disk, independently of the quorum status and the responding replica.
"""

from __future__ import annotations

from collections.abc import Callable

from clickhouse_sim.simulation.model.places import TableTransaction
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.part_holders import PartHolders
from coordinator.core.tree import DataSet, NodeCreated, NodeDeleted
from replica.api.commands import BlockOutcome, InsertOptions, InsertStatus, PartOutcome
from replica.protocol.part_name import PartName
from replica.replication.quorum.size import quorum_size
from replica.replication.quorum.status import QuorumStatus

NAME = INVARIANTS.add("acknowledged quorum inserts have their quorum")

_KNOWN = (InsertStatus.STORED, InsertStatus.DUPLICATE)


class AcknowledgedQuorum:
    """`answered` receives the options and outcome of each insert.

    `holders` sees each transaction first; `has_files(replica, part)` checks the replica's disk. Dropped parts are
    exempt. With `disks_are_lost`, a destroyed copy still counts: other replicas cannot know of the loss, and seconds
    may pass between the check of a part and the response.
    """

    def __init__(
        self, holders: PartHolders, has_files: Callable[[str, PartName], bool], disks_are_lost: bool = False
    ) -> None:
        self._holders = holders
        self._has_files = has_files
        self._disks_are_lost = disks_are_lost
        self._waiting: dict[tuple[str, ...], PartName] = {}
        self._failed: set[PartName] = set()

    def follow(self, transaction: TableTransaction) -> None:
        for where, change in transaction.changes:
            match where, change:
                case ["quorum", "status"] | ["quorum", "parallel", _], NodeCreated(data=data) | DataSet(data=data):
                    self._waiting[where] = QuorumStatus.parse(data or b"").part
                case ["quorum", "status"] | ["quorum", "parallel", _], NodeDeleted():
                    self._waiting.pop(where, None)
                case ["quorum", "failed_parts", name], NodeCreated():
                    self._failed.add(PartName.parse(name))
                case ["quorum", "failed_parts", name], NodeDeleted():
                    self._failed.discard(PartName.parse(name))

    def answered(self, options: InsertOptions, outcome: BlockOutcome) -> None:
        size = quorum_size(options.insert_quorum)
        required = len(self._holders.registered) // 2 + 1 if size is None else size
        if size in (0, 1):
            return
        for part in outcome.parts:
            if part.status in _KNOWN:
                self._check(part, required)

    def _check(self, outcome: PartOutcome, required: int) -> None:
        names = f"{outcome.part_name}, {outcome.duplicate_of}".split(", ")
        for part in dict.fromkeys(filter(None, map(PartName.try_parse, names))):
            if part in self._waiting.values():
                raise PropertyBroken(
                    NAME, f"part {part} was reported as {outcome.status} while its quorum is pending"
                )
            if part in self._failed:
                raise PropertyBroken(NAME, f"part {part} was reported as {outcome.status} after its quorum failed")
            having = {name for name, held in self._holders.of(part).items() if self._has_files(name, held)}
            if self._disks_are_lost:
                having.update(self._holders.who_lost(part))
            if len(having) < required and not self._holders.is_dropped(part):
                raise PropertyBroken(
                    NAME,
                    f"part {part} was reported as {outcome.status} with a quorum of {required}, but was held by "
                    f"{', '.join(sorted(having)) or 'no replica'}",
                )
