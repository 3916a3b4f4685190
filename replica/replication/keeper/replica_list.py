"""Read znodes of all replicas of a table in one round trip."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import chain, islice

from coordinator.api import NoNode, Session, Stat
from replica.protocol.znodes import ReplicaZnodes, TableZnodes

Found = tuple[bytes, Stat] | None


class ReplicaList:
    """Caches the children of `replicas`. Each read checks that znode's stat and lists it again after a change."""

    def __init__(self, table: TableZnodes) -> None:
        self._table = table
        self._listed: tuple[Stat | None, list[ReplicaZnodes]] = (None, [])

    async def read(
        self, session: Session, paths_of: Callable[[ReplicaZnodes], Sequence[str]]
    ) -> dict[str, list[Found]]:
        """Return the znodes at `paths_of(replica)` by replica name. Raises NoNode if the table was dropped."""
        while True:
            stat, replicas = self._listed
            paths = {replica.name: paths_of(replica) for replica in replicas}
            found = iter(await session.get_many([self._table.replicas, *chain(*paths.values())]))
            if (directory := next(found)) is None:
                raise NoNode(self._table.replicas)
            if directory[1] == stat:
                return {name: list(islice(found, len(some))) for name, some in paths.items()}
            self._listed = directory[1], [*map(self._table.replica, await session.children(self._table.replicas))]
