"""A reference model of the rows on a table's disk, updated at every rename and crash.

A *copy* is a set of rows added by one insert or attach, under a part name. It exists as long as that part or a
covering part is on disk.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from clickhouse_sim.simulation.world.disk_image import DiskImage
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.storage.parts.file_names import DETACHED
from replica.storage.parts.part_codec import ArrowCodec
from replica.storage.parts.part_files import read_part
from replica.storage.runtime.environment import PartFiles

Keys = tuple[int, ...]
"""The keys of rows, sorted."""


@dataclass(eq=False, slots=True)
class Copy:
    """Rows that were inserted once, at virtual `seconds`.

    `dropped` parts may return if their statement was interrupted, but not once it has responded (`for_good`). `lost`
    parts disappeared in a crash before they were acknowledged.
    """

    part: PartName
    keys: Keys
    seconds: float
    is_attached: bool
    is_acknowledged: bool = False
    dropped: bool = False
    for_good: bool = False
    lost: bool = False


class PartsModel:
    """The parts in one folder of a disk image; it follows names, others judge."""

    def __init__(self, image: DiskImage, folder: str, now: Callable[[], float]) -> None:
        self._image = image
        self._folder = folder
        self._now = now
        self._copies_in: dict[PartName, tuple[Copy, ...]] = {}
        self.on_disk: dict[PartName, Keys] = {}
        self.copies: list[Copy] = []

    # --- queries ---------------------------------------------------------------------------------------------

    def active(self) -> list[PartName]:
        """The parts that a start would let count."""
        return list(PartSet(self.on_disk))

    def is_there(self, copy: Copy) -> bool:
        return any(copy in self._copies_in[name] for name in self.on_disk if name.contains(copy.part))

    def copies_in(self, name: PartName) -> tuple[Copy, ...]:
        """Return the copies that were inserted under this name, or merged into this part."""
        return self._copies_in[name]

    def named(self, name: str) -> list[Copy]:
        """Return the copies that were inserted under exactly this name, the newest last."""
        return [copy for copy in self.copies if str(copy.part) == name]

    def place(self, path: str) -> tuple[str, ...]:
        """The steps of a path below the folder; none for other paths."""
        return tuple(path[len(self._folder) + 1 :].split("/")) if path.startswith(f"{self._folder}/") else ()

    def part_at(self, path: str) -> PartName | None:
        """The part whose folder this is; None for all that does not count."""
        steps = self.place(path)
        return PartName.try_parse(steps[0]) if len(steps) == 1 else None

    def keys_at(self, folder: str) -> Keys:
        """The keys of the rows in a folder of a part, below the table's. Raises ClickHouseError for a broken one."""
        path = f"{self._folder}/{folder}"
        files = PartFiles(tuple((name, self._image.read(f"{path}/{name}")) for name in self._image.names(path)))
        keys: list[int] = read_part(files, ArrowCodec()).column("k").to_pylist()
        return tuple(sorted(keys))

    def detached(self) -> list[str]:
        """The folders in `detached/`."""
        path = f"{self._folder}/{DETACHED}"
        return self._image.names(path) if self._image.exists(path) else []

    # --- events ----------------------------------------------------------------------------------------------

    def came(self, name: PartName, *, is_attached: bool) -> Copy | None:
        """Record that a folder got a part's name. Return the copy that it adds, or None for a merge."""
        merged = [each for each in self.active() if name.contains(each)]
        self.on_disk[name] = keys = self.keys_at(str(name))
        if merged:
            self._copies_in[name] = tuple(copy for each in merged for copy in self._copies_in[each])
            return None
        copy = Copy(name, keys, self._now(), is_attached)
        self._copies_in[name] = (copy,)
        self.copies.append(copy)
        return copy

    def went(self, name: PartName) -> list[Copy]:
        """A folder has a part's name no more; the copies that no other part has now."""
        del self.on_disk[name]
        return [copy for copy in self._copies_in[name] if not self.is_there(copy)]

    def read_again(self) -> list[Copy]:
        """Read the disk after a crash, and return the copies that have disappeared."""
        before = [copy for copy in self.copies if self.is_there(copy)]
        names = self._image.names(self._folder) if self._image.exists(self._folder) else []
        parts = [name for name in map(PartName.try_parse, names) if name is not None]
        self.on_disk = {name: self.keys_at(str(name)) for name in parts}
        return [copy for copy in before if not self.is_there(copy)]


def keys_of(copies: Iterable[Copy]) -> Keys:
    """All their keys together, sorted."""
    return tuple(sorted(key for copy in copies for key in copy.keys))
