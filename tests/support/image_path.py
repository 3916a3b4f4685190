"""Paths on simulated disks, with the methods of `pathlib.Path` that tests use."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase

from clickhouse_sim.simulation.world.disk import SimulatedDisk
from clickhouse_sim.simulation.world.disk_image import DiskImage
from clickhouse_sim.simulation.world.gate import Gate
from clickhouse_sim.simulation.world.trace import Trace


@dataclass(frozen=True, order=True)
class ImagePath:
    """The first step names a machine. Changes bypass the server that runs there, and are durable at once."""

    images: Mapping[str, DiskImage] = field(compare=False, repr=False)
    steps: tuple[str, ...] = ()

    def __truediv__(self, path: str) -> ImagePath:
        return replace(self, steps=(*self.steps, *path.split("/")))

    @property
    def name(self) -> str:
        return self.steps[-1]

    @property
    def parent(self) -> ImagePath:
        return replace(self, steps=self.steps[:-1])

    @property
    def _image(self) -> DiskImage:
        return self.images[self.steps[0]]

    @property
    def _path(self) -> str:
        return "/".join(self.steps[1:])

    def disk(self) -> SimulatedDisk:
        """Return a port to this machine's disk, for a test that runs no server."""
        return SimulatedDisk(self.steps[0], self._image, Gate(), asyncio.get_running_loop().tape, Trace(lambda: 0.0))

    def exists(self) -> bool:
        return self._image.exists(self._path)

    def is_dir(self) -> bool:
        try:
            self._image.names(self._path)
        except (FileNotFoundError, NotADirectoryError):
            return False
        return True

    def iterdir(self) -> Iterator[ImagePath]:
        return iter([self / name for name in self._image.names(self._path)])

    def glob(self, pattern: str) -> list[ImagePath]:
        """Return the matching entries of this folder."""
        return [each for each in self.iterdir() if fnmatchcase(each.name, pattern)] if self.exists() else []

    def read_bytes(self) -> bytes:
        return self._image.read(self._path)

    def read_text(self) -> str:
        return self.read_bytes().decode()

    def write_bytes(self, data: bytes) -> None:
        self._image.write(self._path, data)
        self._image.fsync(self._path)
        self._sync_name()

    def write_text(self, text: str) -> None:
        self.write_bytes(text.encode())

    def mkdir(self) -> None:
        """Create the folder and its parents."""
        self._image.make_folder(self._path)
        self._sync_name()

    def rename(self, target: ImagePath) -> None:
        assert target.steps[0] == self.steps[0], "a rename stays on one disk"
        self._image.rename(self._path, target._path, fsync=True)

    def remove(self) -> None:
        """Delete a file, or a folder with its contents."""
        self._image.remove(self._path)
        self._sync_name()

    def copy(self, target: ImagePath) -> None:
        """Copy a file, or a folder with its contents."""
        if not self.is_dir():
            target.write_bytes(self.read_bytes())
            return
        target.mkdir()
        for each in self.iterdir():
            each.copy(target / each.name)

    def _sync_name(self) -> None:
        self._image.fsync_folder(self.parent._path)
