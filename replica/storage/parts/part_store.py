"""Track the parts of one table on this server, and move each through its life cycle on the disk.

A part is written under a temporary name and then renamed, so a crash never leaves half a part under a real name. It
then has one of these states:

- *Pre-active*: it is served to fetches, but no SELECT sees it until its commit has succeeded.
- *Active*: queries read it.
- *Outdated*: an active part covers it, or it was dropped, and it waits to be deleted.

The disk records only which parts exist. The states are in memory, and `load` derives them from the parts' names.

ClickHouse: MergeTreeData.cpp, MergeTreeDataPartState.h.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from operator import attrgetter

import pyarrow as pa

from replica.api.errors import ClickHouseError, DuplicateDataPart, NoSuchDataPart
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet, ReadablePartSet
from replica.storage.parts.checksums import PartHeader
from replica.storage.parts.detached import DetachedParts
from replica.storage.parts.file_names import CLONE_PREFIX, DELETE_PREFIX, make_durable_folder
from replica.storage.parts.part_files import (
    CHECKSUMS_FILE,
    PartImage,
    checked_header,
    in_part_order,
    load_part,
    part_schema,
    read_part,
    verified_part,
    write_part,
)
from replica.storage.parts.row_mask import ROW_EXISTS
from replica.storage.parts.ttl_file import TtlRange, stored_ttl
from replica.storage.runtime.cancellation import to_the_end
from replica.storage.runtime.environment import Disk, PartCodec, PartFiles

log = logging.getLogger(__name__)

_TEMPORARY = ("tmp_", "tmp-")
_beginning = attrgetter("partition_id", "min_block")


class PartState(StrEnum):
    PRE_ACTIVE = "PreActive"
    ACTIVE = "Active"
    OUTDATED = "Outdated"


@dataclass(slots=True)
class StoredPart:
    """A part under its final name on the disk, with its state.

    `checksums` is the content of its `checksums.txt` when that was verified, and `remove_time` is when it became
    outdated. A `dropped` part stays outdated although no part covers it.
    """

    name: PartName
    header: PartHeader
    checksums: bytes
    rows: int
    bytes_on_disk: int
    modification_time: float
    state: PartState = PartState.PRE_ACTIVE
    remove_time: float = 0
    dropped: bool = False
    metadata_version: int = 0
    ttl: tuple[TtlRange, ...] = ()
    has_mask: bool = False
    uuid: str = ""
    ranges: tuple[str, Mapping[str, object]] | None = None  # for system.parts, with the TTL clause they belong to
    serial: int = field(default_factory=itertools.count().__next__, compare=False, repr=False)  # in this process


@dataclass(frozen=True, slots=True)
class TemporaryPart:
    """A part that is written, and synced if the table requires it, but still has a temporary name."""

    folder: str
    image: PartImage


class _Sizes(Mapping[PartName, int]):
    def __init__(self, parts: Mapping[PartName, StoredPart]) -> None:
        self._parts = parts

    def __getitem__(self, name: PartName) -> int:
        return self._parts[name].bytes_on_disk

    def __iter__(self) -> Iterator[PartName]:
        return iter(self._parts)

    def __len__(self) -> int:
        return len(self._parts)


class PartStore:
    """The parts in one table's folder. A new part passes through `write_temporary`, `publish` and `activate`."""

    def __init__(self, disk: Disk, codec: PartCodec, folder: str, *, fsync: bool) -> None:
        self._disk = disk
        self._codec = codec
        self._folder = folder
        self._fsync = fsync
        self.detached = DetachedParts(disk, folder)
        self._parts: dict[PartName, StoredPart] = {}
        self._names: list[PartName] = []  # the keys of `_parts`, sorted
        self._active = PartSet()
        self._temporary_numbers = itertools.count()
        self._deleting = asyncio.Lock()
        self._earlier: Mapping[PartName, StoredPart] = {}
        self._is_renamed = False

    @property
    def fsync(self) -> bool:
        """Whether a part is durable before it gets its name."""
        return self._fsync

    @fsync.setter
    def fsync(self, fsync: bool) -> None:
        self._fsync = fsync

    # --- lookups ---------------------------------------------------------------------------------------------

    def get(self, name: PartName) -> StoredPart | None:
        return self._parts.get(name)

    def parts(self) -> list[StoredPart]:
        """Return the parts in every state, in order of name."""
        return [self._parts[name] for name in self._names]

    def __reversed__(self) -> Iterator[StoredPart]:
        """Yield `parts` from the last one, without listing them all."""
        return (self._parts[name] for name in reversed(self._names))

    def parts_inside(self, blocks: PartName) -> list[StoredPart]:
        """Return the parts in every state that the range contains, in order of name."""
        start = bisect_left(self._names, (blocks.partition_id, blocks.min_block), key=_beginning)
        end = bisect_right(self._names, (blocks.partition_id, blocks.max_block), key=_beginning)
        return [self._parts[name] for name in self._names[start:end] if blocks.contains(name)]

    def bytes_on_disk(self) -> Mapping[PartName, int]:
        """Return a live view of the sizes of the parts in every state."""
        return _Sizes(self._parts)

    def __getitem__(self, name: PartName) -> StoredPart:
        return self._parts[name]

    @property
    def active(self) -> ReadablePartSet:
        return self._active

    def active_parts(self) -> list[StoredPart]:
        return [self._parts[name] for name in self._active]

    def active_count(self) -> int:
        return len(self._active)

    def most_active_parts(self) -> tuple[int, str]:
        """Return the highest number of active parts in one partition, and its id; (0, "") without parts."""
        return self._active.largest_partition()

    def active_containing(self, name: PartName) -> StoredPart | None:
        """Return the active part that is, or covers, the named one."""
        containing = self._active.containing(name)
        return None if containing is None else self._parts[containing]

    def pre_active(self, name: PartName) -> StoredPart | None:
        """Return the part with exactly this name, if its commit is not decided yet."""
        part = self._parts.get(name)
        return part if part is not None and part.state is PartState.PRE_ACTIVE else None

    async def files(self, name: PartName) -> PartFiles:
        """Read the files of a part in any state. Raises NoSuchDataPart."""
        try:
            if name in self._parts:
                return await load_part(self._disk, self._path(name))
        except FileNotFoundError:
            pass  # it is on its way to or from its final name
        raise NoSuchDataPart(f"Part {name} is not on the disk of this server (folder {self._folder})")

    def decode(self, files: PartFiles) -> pa.Table:
        """Verify a part's files and return its rows: a pure job. Raises CorruptedData."""
        return read_part(files, self._codec)

    # --- adding parts ----------------------------------------------------------------------------------------

    async def write_temporary(self, prefix: str, image: PartImage, source: StoredPart | None = None) -> TemporaryPart:
        """Write a part under a temporary name that begins with `prefix`, as `tmp_insert_`.

        The files that it has kept of the mutated part `source` become hard links, unless that is gone by then.
        Raises OSError, as when the disk is full; nothing is left of it then.
        """
        temporary = TemporaryPart(f"{self._folder}/{prefix}{next(self._temporary_numbers)}", image)
        if source is not None and image.kept:
            links = [(name, f"{self._path(source.name)}/{original}") for name, original in image.kept]
            with contextlib.suppress(FileNotFoundError):
                await write_part(self._disk, temporary.folder, image.files, self._fsync, links)
                if self.get(source.name) is source:  # a copy that was fetched in its place may have other files
                    return temporary
        await write_part(self._disk, temporary.folder, image.files, fsync=self._fsync)
        return temporary

    async def publish(self, temporary: TemporaryPart, name: PartName, now: float) -> StoredPart:
        """Rename a temporary part to its final name, and return it as pre-active.

        Raises DuplicateDataPart if a part of that name exists, and LogicalError if it intersects an active part: with
        both on the disk, the table could not be loaded (MergeTreeData::renameTempPartAndReplaceImpl).
        """
        if name in self._parts:
            raise DuplicateDataPart(f"Part {name} already exists in {self._folder}")
        self._active.refuse_intersecting(name)
        part = _stored(name, temporary.image, now)
        self._remember(part)
        try:
            await self._disk.rename(temporary.folder, self._path(name), fsync=self._fsync)
        except OSError:
            self._forget(part)
            raise
        return part

    def activate(self, part: StoredPart, now: float) -> None:
        """Make a pre-active part active, and the parts that it covers outdated. If it is covered, it is outdated."""
        covered = [self._parts[name] for name in self._active.covered_by(part.name)]
        part.state = PartState.ACTIVE if self._active.add(part.name) else PartState.OUTDATED
        for each in covered if part.state is PartState.ACTIVE else [part]:
            each.state = PartState.OUTDATED
            each.remove_time = now

    # --- removing parts --------------------------------------------------------------------------------------

    async def withdraw(self, part: StoredPart, image: PartImage, folder: str = "") -> TemporaryPart:
        """Undo `publish`: move a pre-active part to `folder`, or to a new temporary one."""
        folder = folder or f"{self._folder}/tmp_withdrawn_{next(self._temporary_numbers)}"
        await self._disk.rename(self._path(part.name), folder)
        self._forget(part)
        return TemporaryPart(folder, image)

    async def discard(self, temporary: TemporaryPart) -> None:
        """Delete a temporary part."""
        await self._disk.remove(temporary.folder)

    def drop(self, drop_range: PartName) -> None:
        """Mark the parts in the range as dropped, which hides them from queries. `delete_dropped` deletes them.

        A pre-active part in the range is unchanged: its writer will find that it was not committed.
        """
        for part in self.parts_inside(drop_range):
            if part.state is not PartState.PRE_ACTIVE:
                part.state = PartState.OUTDATED
                part.dropped = True
                self._active.remove(part.name)

    def take_back(self, drop_range: PartName, now: float) -> None:
        """Undo `drop` for the parts in the range that could not be deleted."""
        dropped = [part for part in self.parts_inside(drop_range) if part.dropped]
        for part in _coverers_first(dropped):
            part.dropped = False
            self.activate(part, now)

    def outdated_before(self, time: float) -> list[StoredPart]:
        """Return the parts that became outdated at `time` or earlier, in order of name, except dropped ones."""
        outdated = [part for part in self.parts() if part.state is PartState.OUTDATED and not part.dropped]
        return [part for part in outdated if part.remove_time <= time]

    async def delete(self, part: StoredPart) -> None:
        """Delete an inactive part, unless a concurrent drop has already deleted it."""
        async with self._deleting:
            if self._parts.get(part.name) is part:
                await self._remove_folder(await self._rename_for_deletion(part))

    async def delete_dropped(self, drop_range: PartName) -> list[StoredPart]:
        """Durably delete the dropped parts in the range, and return them.

        Nothing covers them, so after a crash they would be active again. Completes even if cancelled.
        """
        return await to_the_end(self._delete_dropped(drop_range))

    async def _delete_dropped(self, drop_range: PartName) -> list[StoredPart]:
        async with self._deleting:
            dropped = [part for part in self.parts_inside(drop_range) if part.dropped]
            folders = [await self._rename_for_deletion(part) for part in dropped]
            await self._disk.fsync_folder(self._folder)  # also for what a start has deleted of it
            for folder in folders:
                await self._remove_folder(folder)
            return dropped

    async def _rename_for_deletion(self, part: StoredPart) -> str:
        """Give the folder a temporary name, so that a crash never leaves half a part under the real one."""
        folder = f"{self._folder}/{DELETE_PREFIX}{part.name}"
        with contextlib.suppress(FileNotFoundError):  # the disk lost it, or a cancelled deletion renamed it
            await self._disk.rename(self._path(part.name), folder)
        self._forget(part)
        return folder

    async def _remove_folder(self, folder: str) -> None:
        with contextlib.suppress(FileNotFoundError):
            await self._disk.remove(folder)

    async def detach(self, part: StoredPart, prefix: str) -> None:
        """Move a part out of the table into `detached/<prefix>_<name>`, where an operator finds it.

        The parts that only it covered become active again. If its folder is gone, nothing is kept. Completes even if
        cancelled.
        """
        self._forget(part)
        with contextlib.suppress(FileNotFoundError):
            await to_the_end(self.detached.take_in(self._path(part.name), f"{prefix}_{part.name}"))

    async def copy_to_detached(self, part: StoredPart) -> None:
        """Copy the part to `detached/`, unless it is there already."""
        if not await self.detached.has(part.name, await load_part(self._disk, self._path(part.name))):
            copy = await self.copy(self, part)
            await self.detached.take_in(copy.folder, str(part.name))

    async def copy(self, source: PartStore, part: StoredPart) -> TemporaryPart:
        """Hard-link a part of any table of this server into a temporary part of this one.

        Raises NoSuchDataPart if it is deleted meanwhile.
        """
        folder = f"{self._folder}/{CLONE_PREFIX}{next(self._temporary_numbers)}"
        await self._disk.make_folder(folder)
        try:
            files = await load_part(self._disk, source._path(part.name))
            for name, _ in files.files:
                await self._disk.link(f"{source._path(part.name)}/{name}", f"{folder}/{name}")
        except FileNotFoundError:
            await self._disk.remove(folder)
            raise NoSuchDataPart(
                f"Part {part.name} was removed from {source._folder} while it was being copied: try again"
            ) from None
        if self._fsync:
            await self._disk.fsync_folder(folder)
        # Later checks compare the files with this text, so it must be the one that was verified.
        verified = in_part_order({**dict(files.files), CHECKSUMS_FILE: part.checksums})
        return TemporaryPart(folder, PartImage(verified, part.header))

    def _remember(self, part: StoredPart) -> None:
        if part.name not in self._parts:
            insort(self._names, part.name)
        self._parts[part.name] = part

    def _forget(self, part: StoredPart) -> None:
        if self._parts.pop(part.name, None):
            del self._names[bisect_left(self._names, part.name)]
        if self._active.remove(part.name):
            self._let_covered_count(part.name)

    def _let_covered_count(self, name: PartName) -> None:
        covered = [part for part in self.parts_inside(name) if part.state is PartState.OUTDATED and not part.dropped]
        for part in _coverers_first(covered):
            if self._active.add(part.name):
                part.state = PartState.ACTIVE

    # --- start -----------------------------------------------------------------------------------------------

    def take_over(self, earlier: PartStore, *, is_renamed: bool) -> None:
        """Let `load` rely on what the table's earlier store has verified, so that it decodes no rows.

        Files are still compared with their checksums, except after a RENAME, which in ClickHouse loads nothing.
        """
        self._earlier, self._is_renamed = earlier._parts, is_renamed

    async def load(self, now: float) -> None:
        """Load the parts on the disk at a start. Broken ones move to `detached/`, and temporary ones are deleted.

        Every intact part is active afterwards, or outdated if another covers it.
        """
        await make_durable_folder(self._disk, self._folder)
        loaded = []
        for entry in await self._disk.list(self._folder):
            if entry.startswith(_TEMPORARY):
                with contextlib.suppress(FileNotFoundError):  # a deletion that the table's earlier life had begun
                    await self._disk.remove(f"{self._folder}/{entry}")
            elif (name := PartName.try_parse(entry)) is not None:
                part = await self._load_part(name, now)
                if part is not None:
                    loaded.append(part)
        self._earlier = {}
        for part in _coverers_first(loaded):
            self._remember(part)
            self.activate(part, now)

    async def _load_part(self, name: PartName, now: float) -> StoredPart | None:
        known = self._earlier.get(name)
        if known and self._is_renamed:
            return replace(known, state=PartState.PRE_ACTIVE, remove_time=0, dropped=False)
        try:
            files = await load_part(self._disk, self._path(name))
            if known and dict(files.files).get(CHECKSUMS_FILE) == known.checksums:
                image = PartImage(files, checked_header(files, self._codec))
            else:
                image = verified_part(files, self._codec)
        except (ClickHouseError, FileNotFoundError) as problem:
            log.warning("part %s is broken, moving it to detached/: %s", name, problem)
            await self.detached.take_in(self._path(name), f"broken-on-start_{name}")
            return None
        return _stored(name, image, now)

    def _path(self, name: PartName) -> str:
        return f"{self._folder}/{name}"


def _stored(name: PartName, image: PartImage, now: float) -> StoredPart:
    checksums = dict(image.files.files)[CHECKSUMS_FILE]
    return StoredPart(
        name,
        image.header,
        checksums,
        image.rows,
        image.size,
        now,
        metadata_version=image.metadata_version,
        ttl=stored_ttl(image.files),
        has_mask=ROW_EXISTS in part_schema(image.files),
        uuid=image.uuid,
    )


def _coverers_first(parts: Iterable[StoredPart]) -> list[StoredPart]:
    return sorted(parts, key=lambda part: (-part.name.level, -part.name.mutation, part.name))
