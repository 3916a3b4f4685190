"""A quorum that waits, as it was read, and what makes sure that a later write still means that one.

All sequential quorums have one path, and each begins there with version 0: the version alone would let a slow replica
end the quorum of the next part. But each of them ends with a write of `last_part`, or with a znode in `failed_parts`.
"""

from __future__ import annotations

from dataclasses import dataclass

from coordinator.api import Check, CheckNotExists, Create, Delete, Operation, Set
from replica.protocol.part_name import PartName
from replica.protocol.znodes import TableZnodes
from replica.replication.keeper.session import ServerSession
from replica.replication.quorum.insert_quorum import failed_path, status_path
from replica.replication.quorum.status import LastParts, QuorumStatus


@dataclass(frozen=True, slots=True)
class PendingQuorum:
    """Each method gives operations for a multi, which is refused if this quorum has changed or ended since.

    `last` is of a sequential one only: the last parts before it, and the version of their znode.
    """

    table: TableZnodes
    status: QuorumStatus
    version: int
    last: tuple[LastParts, int] | None

    def going_on(self, status: QuorumStatus) -> list[Operation]:
        return [*self._not_failed(), *self._not_reached(), Set(self._path, status.to_text().encode(), self.version)]

    def reached(self) -> list[Operation]:
        """The status goes, and of a sequential quorum the part becomes its partition's last one."""
        operations = [*self._not_failed(), Delete(self._path, self.version)]
        if self.last is not None:
            parts, version = self.last
            operations.append(
                Set(self.table.quorum_last_part, parts.after(self.status.part).to_text().encode(), version)
            )
        return operations

    def failed(self, reason: bytes = b"") -> list[Operation]:
        return [*self._not_reached(), Delete(self._path, self.version), Create(self._failed_path, reason)]

    def _not_reached(self) -> list[Operation]:
        return [] if self.last is None else [Check(self.table.quorum_last_part, self.last[1])]

    def _not_failed(self) -> list[Operation]:
        return [] if self.last is None else [CheckNotExists(self._failed_path)]

    @property
    def _path(self) -> str:
        return status_path(self.table, self.status.part, parallel=self.last is None)

    @property
    def _failed_path(self) -> str:
        return failed_path(self.table, self.status.part)


async def pending_quorum(session: ServerSession, table: TableZnodes, part: PartName) -> PendingQuorum | None:
    """The quorum, of either kind, that the part waits for now. Raises CoordinationError."""
    paths = [table.quorum_last_part, table.quorum_status, status_path(table, part, parallel=True)]
    last, sequential, parallel = await session.get_many(paths)  # in this order: `last` is not newer than the status
    if parallel is not None:
        return PendingQuorum(table, QuorumStatus.parse(parallel[0]), parallel[1].version, None)
    if last is None or sequential is None or (status := QuorumStatus.parse(sequential[0])).part != part:
        return None
    return PendingQuorum(table, status, sequential[1].version, (LastParts.parse(last[0]), last[1].version))
