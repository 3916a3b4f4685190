"""Destroys data (corrupted files, lost disks, removed replicas) and tracks which rows lost their last copy.

A copy is a part that is registered and intact on a replica that is not marked lost, and that no other registered part
covers there. Only rows without a copy may be missing at the end, and the table must report their loss. Parts in
transfer or in `detached/` are not copies. Neither are covered parts: like ClickHouse, a replica moves them to
`detached/` when the covering part is broken or missing.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from clickhouse_sim.simulation.model.standard_table import FOLDER, keys_in
from clickhouse_sim.simulation.world.disk_image import DiskImage
from clickhouse_sim.simulation.world.world import World
from coordinator.core.processor import Transaction
from coordinator.core.tree import NodeDeleted
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.protocol.znodes import TableZnodes
from replica.server.service.server import Server
from replica.storage.runtime.environment import Chance


class Destruction:
    """Destroys data in one world. `keys` are the keys of the rows that have lost their last copy."""

    def __init__(self, world: World[Server], table: TableZnodes) -> None:
        self._world = world
        self._table = table
        self._leaving: dict[str, set[int]] = {}
        self.keys: set[int] = set()
        self._destroyed: list[tuple[PartName, list[PartName]]] = []  # each with the copies that existed then

    def has_destroyed(self, block: PartName) -> bool:
        """Return whether corruption or a lost disk took the last part that contained an inserted part."""
        return any(
            part.contains(block) and not any(copy.contains(block) for copy in copies)
            for part, copies in self._destroyed
        )

    def lose_disk(self, name: str) -> None:
        """All parts of a replica that is down are gone, `detached/` too; its catalog is on another disk."""
        image = self._world.images[name]
        if not image.exists(FOLDER):
            return
        for part in self._parts(image):
            self._note(name, part, covering=[])
        image.remove(FOLDER)
        image.fsync_folder(FOLDER.rpartition("/")[0])

    @contextmanager
    def leaving(self, name: str) -> Iterator[None]:
        """Wrap the removal of a replica. Rows that no other replica has afterwards count as destroyed."""
        image = self._world.images[name]
        self._leaving[name] = {key for part in self._parts(image) for key in keys_in(image, part)}
        yield
        del self._leaving[name]

    def is_leaving(self, name: str) -> bool:
        return name in self._leaving

    def moved(self, name: str, target: str) -> None:
        """Something on a replica's disk has got this path."""
        if self.is_leaving(name) and (part := PartName.try_parse(target.removeprefix(f"{FOLDER}/"))) is not None:
            self._leaving[name].update(keys_in(self._world.images[name], part))

    def follow(self, transaction: Transaction) -> None:
        """Without its `host` a replica is out: nothing can be fetched from it."""
        for name, keys in self._leaving.items():
            if NodeDeleted(self._table.replica(name).host) in transaction.changes:
                self.keys |= keys - self._keys_beside(name)

    def corrupt(self, name: str, chance: Chance) -> bool:
        """A bit flips in one file of one part, here or in every copy; False if the replica has no part."""
        image = self._world.images[name]
        if not (parts := self._parts(image)):
            return False
        part = chance.choose("corrupted part", parts)
        file = chance.choose("corrupted file", image.names(f"{FOLDER}/{part}"))
        byte = chance.choose("corrupted byte", range(1 << 16))
        for each in chance.choose("corrupted replicas", ([name], sorted(self._world.images))):
            self._corrupt(each, part, file, byte)
        return True

    def _corrupt(self, name: str, part: PartName, file: str, byte: int) -> None:
        image = self._world.images[name]
        parts = self._parts(image)
        path = f"{FOLDER}/{part}/{file}"
        if part in parts and image.exists(path):
            hit = [each for each in parts if _has_file(image, each, path)]  # a mutation links unchanged files
            for each in hit:
                self._note(name, each, [other for other in parts if other not in hit and other.contains(each)])
            image.corrupt(path, byte)

    def _note(self, name: str, part: PartName, covering: list[PartName]) -> None:
        """The copy of a part at this replica is about to be destroyed: what only it has is gone.

        The parts that cover it here stay.
        """
        image = self._world.images[name]
        copies = self._copies_beside(name) + [(each, keys_in(image, each)) for each in covering]
        self.keys.update(set(keys_in(image, part)).difference(*(keys for _, keys in copies)))
        self._destroyed.append((part, [copy for copy, keys in copies if keys]))

    def _keys_beside(self, name: str) -> set[int]:
        return {key for _, keys in self._copies_beside(name) for key in keys}

    def _copies_beside(self, name: str) -> list[tuple[PartName, list[int]]]:
        return [copy for other in sorted(self._world.images) if other != name for copy in self._copies_at(other)]

    def _copies_at(self, name: str) -> Iterator[tuple[PartName, list[int]]]:
        """Yield a replica's registered parts with their readable keys; none if it is lost and is going to clone."""
        nodes = self._world.service.processor.tree.nodes()
        znodes = self._table.replica(name)
        is_lost = nodes.get(znodes.is_lost)
        if is_lost is None or is_lost.data != b"0":
            return
        image = self._world.images[name]
        # A registered part covers its sources even after a restart has found it broken and detached it.
        prefix = f"{znodes.parts}/"
        for part in PartSet(PartName.parse(path.removeprefix(prefix)) for path in nodes if path.startswith(prefix)):
            yield part, keys_in(image, part)

    def _parts(self, image: DiskImage) -> list[PartName]:
        if not image.exists(FOLDER):
            return []
        names = map(PartName.try_parse, image.names(FOLDER))
        return sorted(name for name in names if name is not None and image.names(f"{FOLDER}/{name}"))


def _has_file(image: DiskImage, part: PartName, path: str) -> bool:
    return any(image.is_same_file(path, f"{FOLDER}/{part}/{file}") for file in image.names(f"{FOLDER}/{part}"))
