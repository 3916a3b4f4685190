"""Load and save the deduplication log of a non-replicated table, in `deduplication_logs/` of its folder.

Such a table has no znodes, so these files keep its block ids across restarts.

Records are appended. A file is replaced atomically instead if it is new, has a torn tail, or had a failed write, and
on disks that do not support appending. Torn tails are first copied to `deduplication_logs_torn/`.

ClickHouse: MergeTreeDeduplicationLog.cpp.
"""

from __future__ import annotations

import contextlib
import logging
import zlib

from replica.api.errors import CorruptedData
from replica.dedup.local_log import LocalLog, file_name, file_number
from replica.dedup.local_log_check import intact_length
from replica.storage.parts.file_names import make_durable_folder
from replica.storage.runtime.environment import Disk

TORN_FOLDER = "deduplication_logs_torn"
LOG_FOLDER = "deduplication_logs"
_TEMPORARY = ".tmp"

_logger = logging.getLogger(__name__)


class LocalLogFiles:
    """Loads and saves the deduplication log of one table."""

    def __init__(self, disk: Disk, table_folder: str) -> None:
        self._disk = disk
        self._folder = f"{table_folder}/{LOG_FOLDER}"
        self._torn_folder = f"{table_folder}/{TORN_FOLDER}"
        self._has_folder = False
        self._torn_tails: dict[str, bytes] = {}

    async def load(self, window: int, *, fsync: bool = True) -> LocalLog:
        """Read the log, ignoring a torn last record. Raises CorruptedData, changing nothing, for other damage.

        `fsync` says whether the table syncs its writes. If it does, only the newest file can be torn by a crash.
        """
        try:
            names = await self._disk.list(self._folder)
        except FileNotFoundError:
            return LocalLog(window, {})
        logs = {number: name for name in names if (number := file_number(name)) is not None}
        files = {
            number: await self._read(name, may_be_torn=not fsync or number == max(logs))
            for number, name in logs.items()
        }
        for name in names:
            if name.endswith(_TEMPORARY):
                await self._disk.remove(f"{self._folder}/{name}")
        if fsync:
            # A killed server may have left unsynced records, and a duplicate response will acknowledge them.
            for name in logs.values():
                await self._disk.fsync(f"{self._folder}/{name}")
            await self._disk.fsync_folder(self._folder)
        return LocalLog(window, files)

    async def _read(self, name: str, *, may_be_torn: bool) -> str:
        path = f"{self._folder}/{name}"
        content = await self._disk.read(path)
        try:
            length = intact_length(content)
        except CorruptedData as problem:
            raise _corrupted(path, problem.message) from None
        if tail := content[length:]:
            if not may_be_torn:
                raise _corrupted(path, "its last line is incomplete although a newer log file exists")
            copy = f"{self._torn_folder}/{name}.{length}-{zlib.crc32(tail):08x}"
            _logger.warning("%s: ignoring an incomplete last record, which will be kept in %s", path, copy)
            self._torn_tails[copy] = tail
        return content.decode()

    async def _keep_torn_tails(self) -> None:
        """Copy the tails before their files change. `load` does not, so that a table can start on a full disk."""
        for path, tail in list(self._torn_tails.items()):
            await make_durable_folder(self._disk, self._torn_folder)
            await self._write(path, tail, fsync=True)
            del self._torn_tails[path]

    async def save(self, log: LocalLog, *, fsync: bool) -> None:
        """Write what the log has not saved, durably if asked, then remove what is outdated.

        Raises OSError; the records then stay unsaved, and the next call tries again.
        """
        try:
            await self._save(log, fsync=fsync)
        except OSError:
            await self._save(log, fsync=fsync)  # replaces the files that the first attempt touched

    async def _save(self, log: LocalLog, *, fsync: bool) -> None:
        await self._keep_torn_tails()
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
        await self._disk.write(f"{path}{_TEMPORARY}", data)
        if fsync:
            await self._disk.fsync(f"{path}{_TEMPORARY}")
        await self._disk.rename(f"{path}{_TEMPORARY}", path, fsync=fsync)


def _corrupted(path: str, reason: str) -> CorruptedData:
    return CorruptedData(
        f"The deduplication log {path} is corrupted: {reason}. The log was not changed. Restore the file from a "
        "backup, or copy it and delete the damaged line. No rows are affected, but a "
        "block whose line is deleted may be deduplicated incorrectly if it is inserted again"
    )
