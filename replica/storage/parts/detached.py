"""Manage a table's `detached/` directory, whose parts an operator can inspect, attach or remove.

The server moves a suspicious part there instead of deleting it, so that its rows can be recovered. Its name then has
the reason as a prefix, as in `ignored_all_1_1_0`. A part that an operator detached keeps its name. If a name is
taken, it gets the suffix `_try1`.

ClickHouse: MergeTreePartInfo.cpp, `DetachedPartInfo`.
"""

from __future__ import annotations

import itertools
import re
from dataclasses import dataclass

from replica.api.errors import BadDataPartName, IncorrectFileName
from replica.protocol.part_name import PartName
from replica.storage.parts.file_names import ATTACHING_PREFIX, DELETING_PREFIX, DETACHED, make_durable_folder
from replica.storage.parts.part_files import CHECKSUMS_FILE, load_part
from replica.storage.runtime.environment import Disk, PartFiles

_PUT_AWAY = re.compile(r"(?P<reason>[a-z-]+)_(?P<part>.+?)(?:_try[0-9]+)?", re.ASCII)
_REASONS = "broken broken-on-start covered-by-broken unexpected noquorum ignored clone attaching deleting restoring"
_PREFIXES = tuple(f"{reason}_" for reason in _REASONS.split())


@dataclass(frozen=True, slots=True)
class DetachedName:
    """The parsed name of a folder in `detached/`. `part` is None if it names no part, and `reason` is its prefix."""

    folder: str
    part: PartName | None
    reason: str = ""

    @classmethod
    def parse(cls, folder: str) -> DetachedName:
        # With a numeric partition id, `broken_7_0_5_1` is also a valid name. A known reason wins, as in ClickHouse.
        part = None if folder.startswith(_PREFIXES) else PartName.try_parse(folder)
        if part is not None:
            return cls(folder, part)
        match = _PUT_AWAY.fullmatch(folder)
        part = None if match is None else PartName.try_parse(match["part"])
        return cls(folder, None) if match is None or part is None else cls(folder, part, match["reason"])


class DetachedParts:
    """Lists, reads, adds and removes the detached parts of one table. Each is identified by its folder's name."""

    def __init__(self, disk: Disk, table_folder: str) -> None:
        self._disk = disk
        self._folder = f"{table_folder}/{DETACHED}"

    async def names(self) -> list[DetachedName]:
        """Return the names of all folders, sorted."""
        try:
            return [DetachedName.parse(name) for name in await self._disk.list(self._folder)]
        except FileNotFoundError:
            return []

    async def files(self, folder: str) -> PartFiles:
        """Return a part's files, unverified. Raises BadDataPartName if it does not exist."""
        try:
            return await load_part(self._disk, self._path(folder))
        except (FileNotFoundError, NotADirectoryError):
            raise _not_found(folder) from None

    async def size(self, folder: str) -> int:
        """Return the bytes of a part's files, or 0 if it is gone or is not a folder of files."""
        try:
            return sum(len(content) for _, content in (await load_part(self._disk, self._path(folder))).files)
        except OSError:
            return 0

    async def written(self, folder: str) -> float:
        """Return when a part was written, in Unix seconds, or 0 if it is gone. DETACH writes a new folder."""
        try:
            return await self._disk.modified(self._path(folder))
        except OSError:
            return 0

    async def has(self, name: PartName, files: PartFiles) -> bool:
        """Return whether a part with this name and these checksums is already detached."""
        path = f"{self._path(str(name))}/{CHECKSUMS_FILE}"
        return await self._disk.exists(path) and await self._disk.read(path) == dict(files.files).get(CHECKSUMS_FILE)

    async def take_in(self, folder: str, name: str) -> None:
        """Move a folder into `detached/` durably, as `name`, or with a `_try` suffix if that is taken."""
        await make_durable_folder(self._disk, self._folder)
        await self._disk.rename(folder, await self._free_path(name), fsync=True)

    async def claim(self, folder: str) -> str:
        """Rename a part to `attaching_…` and return its path. Raises BadDataPartName when it is not there.

        After a crash it keeps that name, and no ATTACH finds it (MergeTreeData.cpp, `PartsTemporaryRename`).
        """
        return await self._rename(folder, ATTACHING_PREFIX)

    async def claimed_files(self, path: str) -> PartFiles:
        return await load_part(self._disk, path)

    async def set_aside(self, folder: str, reason: str) -> None:
        """Prefix a part's name with a reason, so that ATTACH skips it."""
        await self.take_in(self._path(folder), f"{reason}_{folder}")

    async def remove(self, folder: str) -> None:
        """Delete a detached part durably. Raises BadDataPartName when it is not there."""
        path = await self._rename(folder, DELETING_PREFIX, fsync=True)
        await self._disk.remove(path)

    async def _rename(self, folder: str, prefix: str, *, fsync: bool = False) -> str:
        source = self._path(folder)
        try:
            await self._disk.rename(source, path := await self._free_path(prefix + folder), fsync=fsync)
        except FileNotFoundError:
            raise _not_found(folder) from None
        return path

    async def _free_path(self, name: str) -> str:
        taken = set(await self._disk.list(self._folder))
        candidates = (name + (f"_try{number}" if number else "") for number in itertools.count())
        return self._path(next(each for each in candidates if each not in taken))

    def _path(self, folder: str) -> str:
        if not folder or "/" in folder or folder in (".", ".."):
            raise IncorrectFileName(f"Invalid part name {folder!r}")
        return f"{self._folder}/{folder}"


def _not_found(folder: str) -> BadDataPartName:
    return BadDataPartName(f'Detached part "{folder}" not found')
