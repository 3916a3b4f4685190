"""The files of one send queue, which are laid out as in ClickHouse.

<n>.bin             a queued block; the numbers give the order
tmp/<n>.bin         one that is being written
broken/<n>.bin      one that can never be sent
current_batch.txt   the numbers in the batch that is being sent, one per line
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress

from replica.definition.metadata.distributed import DistributedSettings
from replica.storage.parts.file_names import make_durable_folder
from replica.storage.runtime.environment import Disk

_FILE = re.compile(r"([1-9][0-9]{0,18})\.bin")


class QueueFolder:
    """`pending` and `broken` have the size of each file, by number. Methods raise OSError.

    A file survives a loss of power only with both `fsync_after_insert` and `fsync_directories`.
    """

    def __init__(self, disk: Disk, path: str, settings: DistributedSettings) -> None:
        self.path = path
        self.pending: dict[int, int] = {}
        self.broken: dict[int, int] = {}
        self.batch: list[int] = []
        self._disk = disk
        self._settings = settings
        self._batch_file = f"{path}/current_batch.txt"
        self._exists = False

    async def load(self) -> None:
        names = await self._disk.list(self.path)
        for folder, sizes in ((self.path, self.pending), (f"{self.path}/broken", self.broken)):
            if not await self._disk.exists(folder):
                continue
            for name in await self._disk.list(folder):
                if match := _FILE.fullmatch(name):
                    sizes[int(match[1])] = len(await self._disk.read(f"{folder}/{name}"))
        if "tmp" in names:
            await self._disk.remove(f"{self.path}/tmp")
        if "current_batch.txt" in names:
            lines = (await self._disk.read(self._batch_file)).split()
            self.batch = [int(each) if each.isdigit() and len(each) < 20 else 0 for each in lines] or [0]

    def file(self, number: int) -> str:
        return f"{self.path}/{number}.bin"

    async def add(self, number: int, data: bytes) -> None:
        """After an error, the file is among `pending` if it may be sent."""
        temporary = f"{self.path}/tmp/{number}.bin"
        if not self._exists:
            await self._make_folder(f"{self.path}/tmp")
            self._exists = True
        try:
            await self._write(temporary, data)
            await self._disk.rename(temporary, self.file(number))
        except OSError:
            with suppress(OSError):
                await self._disk.remove(temporary)
            raise
        try:
            await self._sync()
        finally:
            self.pending[number] = len(data)

    async def read(self, number: int) -> bytes:
        return await self._disk.read(self.file(number))

    async def remove(self, numbers: Sequence[int]) -> None:
        for number in numbers:
            with suppress(FileNotFoundError):
                await self._disk.remove(self.file(number))
            self.pending.pop(number, None)
        await self._sync()

    async def mark_broken(self, number: int) -> None:
        await self._make_folder(f"{self.path}/broken")
        target = f"{self.path}/broken/{number}.bin"
        await self._disk.rename(self.file(number), target, fsync=self._settings.fsync_directories)
        self.broken[number] = self.pending.pop(number)

    async def begin_batch(self, numbers: Sequence[int]) -> None:
        """Record a batch, so that a retry sends the same block and the shard can deduplicate it."""
        await self._write(f"{self._batch_file}.tmp", "".join(f"{each}\n" for each in numbers).encode())
        await self._disk.rename(f"{self._batch_file}.tmp", self._batch_file)
        await self._sync()
        self.batch = list(numbers)

    async def end_batch(self) -> None:
        with suppress(FileNotFoundError):
            await self._disk.remove(self._batch_file)
        self.batch = []
        await self._sync()

    async def _write(self, path: str, data: bytes) -> None:
        await self._disk.write(path, data)
        if self._settings.fsync_after_insert:
            await self._disk.fsync(path)

    async def _make_folder(self, path: str) -> None:
        if self._settings.fsync_directories:
            await make_durable_folder(self._disk, path)
        else:
            await self._disk.make_folder(path)

    async def _sync(self) -> None:
        if self._settings.fsync_directories:
            await self._disk.fsync_folder(self.path)
