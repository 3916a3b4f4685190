"""The files of a table's deduplication log, in `deduplication_logs/` of its folder.

Lines are appended. A file that is new, that a crash has torn, or of which an earlier try did not tell what it left,
is written whole beside its place and moved there; on a disk that does not append every line comes so.
"""

from __future__ import annotations

import contextlib

from replica.dedup.local_log import LocalLog, file_name, file_number
from replica.runtime.environment import Disk
from replica.storage.file_names import make_durable_folder

_FOLDER = "deduplication_logs"
_BESIDE = ".tmp"


class LocalLogFiles:
    """Those of the table in a folder of the disk."""

    def __init__(self, disk: Disk, table_folder: str) -> None:
        self._disk = disk
        self._folder = f"{table_folder}/{_FOLDER}"
        self._has_folder = False

    async def load(self, window: int) -> LocalLog:
        """The log that the files hold; a torn line at the end of a file counts as never written."""
        files: dict[int, str] = {}
        with contextlib.suppress(FileNotFoundError):
            for name in await self._disk.list(self._folder):
                path = f"{self._folder}/{name}"
                if (number := file_number(name)) is not None:
                    files[number] = (await self._disk.read(path)).decode("utf-8", "replace")
                elif name.endswith(_BESIDE):
                    await self._disk.remove(path)
        return LocalLog(window, files)

    async def save(self, log: LocalLog, *, fsync: bool) -> None:
        """Write what the log has not saved, durably if asked, then remove what is outdated.

        Raises OSError; the log goes on holding it unsaved, and the next call tries again.
        """
        try:
            await self._save(log, fsync=fsync)
        except OSError:
            await self._save(log, fsync=fsync)  # appends nothing: what the first one has begun is written anew

    async def _save(self, log: LocalLog, *, fsync: bool) -> None:
        outdated, unsaved = log.outdated, log.begin_saving()
        if unsaved and not self._has_folder:
            await make_durable_folder(self._disk, self._folder)
            self._has_folder = True
        for number, each in unsaved.items():
            path = f"{self._folder}/{file_name(number)}"
            await (self._write if each.anew else self._append)(path, each.text.encode(), fsync=fsync)
        for number in outdated:
            with contextlib.suppress(FileNotFoundError):
                await self._disk.remove(f"{self._folder}/{file_name(number)}")
        log.saved()

    async def _append(self, path: str, data: bytes, *, fsync: bool) -> None:
        await self._disk.append(path, data)
        if fsync:
            await self._disk.fsync(path)

    async def _write(self, path: str, data: bytes, *, fsync: bool) -> None:
        await self._disk.write(f"{path}{_BESIDE}", data)
        if fsync:
            await self._disk.fsync(f"{path}{_BESIDE}")
        await self._disk.rename(f"{path}{_BESIDE}", path, fsync=fsync)
