"""Read and change the tasks and pins of part moves between shards."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass

from coordinator.api import BadVersion, MultiFailed, NoNode, Operation, Set
from replica.api.errors import CannotParseText
from replica.protocol.part_move import PartMove, parse_pins, pins_to_bytes
from replica.protocol.znodes import TableZnodes
from replica.replication.keeper.session import ServerSession


@dataclass(frozen=True, slots=True)
class Task:
    """A move as it was read. Every write for it checks `version`."""

    path: str
    version: int
    move: PartMove

    @property
    def name(self) -> str:
        return self.path.rpartition("/")[2]

    @property
    def source(self) -> TableZnodes:
        return TableZnodes(self.path.rsplit("/", 2)[0])

    def update(self, move: PartMove) -> Set:
        return Set(self.path, move.to_bytes(), self.version)


@dataclass(frozen=True, slots=True)
class Pins:
    """The pinned part UUIDs of one table, as they were read."""

    path: str
    version: int
    uuids: frozenset[str]

    def update(self, uuids: Collection[str]) -> Set:
        return Set(self.path, pins_to_bytes(uuids), self.version)


async def read_task(session: ServerSession, path: str) -> Task | None:
    """Return None if the task is gone with its table. Raises CannotParseText and CoordinationError."""
    try:
        data, stat = await session.get(path)
    except NoNode:
        return None
    return Task(path, stat.version, PartMove.parse(data, path))


async def read_tasks(session: ServerSession, table: TableZnodes, skipped: Collection[str] = ()) -> list[Task]:
    """Return the table's tasks, oldest first, except those at the `skipped` paths. Raises as `read_task`."""
    try:
        names = await session.children(table.part_moves)
    except NoNode:
        return []
    paths = [path for name in sorted(names) if (path := f"{table.part_moves}/{name}") not in skipped]
    found = zip(paths, await session.get_many(paths) if paths else [], strict=True)
    return [Task(path, znode[1].version, PartMove.parse(znode[0], path)) for path, znode in found if znode]


async def read_pins(session: ServerSession, table: TableZnodes) -> Pins:
    """A table that does not exist has no pins. Raises CannotParseText and CoordinationError."""
    path = table.pinned_part_uuids
    try:
        data, stat = await session.get(path)
    except NoNode:
        return Pins(path, 0, frozenset())
    return Pins(path, stat.version, parse_pins(data, path))


async def unpinning(session: ServerSession, part_uuid: str, *tables: TableZnodes) -> list[Operation]:
    """Return the operations that remove the pin from those tables that have it."""
    found = [await read_pins(session, table) for table in tables]
    return [pins.update(pins.uuids - {part_uuid}) for pins in found if part_uuid in pins.uuids]


async def abandon_move(session: ServerSession, path: str) -> None:
    """Unpin the part in the destination of a move whose source table is being removed.

    No replica is left to finish the move, and the pin would block merges forever. Raises CoordinationError.
    """
    with suppress(CannotParseText):
        task = await read_task(session, path)
        while task is not None and not task.move.state.is_final:
            try:
                await session.multi_checked(await unpinning(session, task.move.part_uuid, task.move.destination))
                return
            except MultiFailed as failure:
                if not isinstance(failure.error, BadVersion | NoNode):
                    raise failure.error from failure
