"""Implement the `Disk` port on the operating system's file system. The simulator has a disk of its own.

Blocking calls run on a small thread pool, so that they do not stall the event loop. The exceptions are renames and
the folders of small parts, unless they are synced: these usually touch only the page cache, and run on the event
loop. An operation that has begun completes even if its caller is cancelled.
"""

from __future__ import annotations

import errno
import itertools
import os
import shutil
import stat
import threading
from collections.abc import Callable, Sequence
from functools import lru_cache
from pathlib import Path
from typing import TypeVar

from coordinator.primitives.brief import BRIEF_BYTES, Brief, before_waiting, brief_if
from coordinator.primitives.durability import sync_directory, sync_file
from replica.api.errors import BadArguments
from replica.storage.parts.file_names import DETACHED
from replica.storage.parts.stored_names import StoredNames, given_name
from replica.storage.runtime.environment import Links
from replica.storage.runtime.thread_pool import ThreadPool

T = TypeVar("T")

_THREADS = 4

# A file is written in this folder and then renamed, which makes the write atomic. The port hides the folder.
_SCRATCH = ".writing"


@lru_cache(maxsize=4096)
def path_steps(path: str) -> tuple[str, ...]:
    """Split a path of the `Disk` port into its names. The root is "", and has none.

    Raises BadArguments unless the path is relative, `/`-separated, and free of `.`, `..`, empty names and NUL.
    """
    if path == "":
        return ()
    steps = tuple(path.split("/"))
    if "\0" in path or any(step in ("", ".", "..") for step in steps):
        raise BadArguments(f"{path!r} is not a path below a server's root: use relative names joined by '/'")
    try:
        path.encode()
    except UnicodeEncodeError as problem:
        raise BadArguments(f"{path!r} is not a path: it cannot be written in UTF-8") from problem
    return steps


def check_names(files: Sequence[tuple[str, object]]) -> None:
    """Raise BadArguments unless each name is a single component of a path."""
    for name, _ in files:
        if len(path_steps(name)) != 1:
            raise BadArguments(f"{name!r} is not a valid file name")


class LocalDisk:
    """Stores files below `root`, which is created if missing. One process owns a root at a time.

    A path through a symbolic link below the root is refused with BadArguments. `write` replaces a file atomically: a
    reader sees the old content or the new, a full disk leaves the old one, and a hard link keeps the old one too. A
    failed `append` leaves the file as it was. Databases and tables whose names differ only in case are kept apart:
    see `StoredNames`.
    """

    def __init__(self, root: Path) -> None:
        root.mkdir(parents=True, exist_ok=True)
        self._root = root.resolve()
        self._scratch = self._root / _SCRATCH
        shutil.rmtree(self._scratch, ignore_errors=True)
        self._scratch.mkdir()
        self._ignores_case = (self._root / _SCRATCH.upper()).exists()
        self._names = StoredNames(self._root, ignores_case=self._ignores_case)
        self._scratch_names = itertools.count()
        self._renaming = threading.Lock()
        self._threads = ThreadPool(_THREADS, "disk")

    def close(self) -> None:
        """Wait for the running operations, and stop the threads."""
        self._threads.close(wait=True)

    async def make_folder(self, path: str) -> None:
        await self._run(lambda: Path(self._locate(path)).mkdir(parents=True, exist_ok=True))

    async def write(self, path: str, data: bytes) -> None:
        await self._run(lambda: self._write(self._locate_entry(path), data))

    async def write_folder(
        self, path: str, files: Sequence[tuple[str, bytes]], fsync: bool, links: Links = ()
    ) -> None:
        def write() -> None:
            located = [(name, self._locate_entry(source)) for name, source in links]
            _write_folder(self._locate_entry(path), files, located, fsync=fsync)

        check_names([*files, *links])
        is_brief = not fsync and sum(len(content) for _, content in files) <= BRIEF_BYTES
        await self._run(brief_if(is_brief, write))

    async def append(self, path: str, data: bytes) -> None:
        await self._run(lambda: _append(self._locate_entry(path), data))

    async def read(self, path: str) -> bytes:
        return await self._run(lambda: _read_file(self._locate(path)))

    async def read_folder(self, path: str) -> dict[str, bytes]:
        return await self._run(Brief(lambda: _read_folder(self._locate_entry(path))))

    async def list(self, path: str) -> list[str]:
        names = await self._run(lambda: os.listdir(self._locate(path)))
        return sorted(given_name(path, name) for name in names if path or name != _SCRATCH)

    async def exists(self, path: str) -> bool:
        return await self._run(lambda: Path(self._locate(path)).exists())

    async def modified(self, folder: str) -> float:
        return await self._run(lambda: os.stat(self._locate(folder)).st_mtime)

    async def rename(self, source: str, target: str, fsync: bool = False) -> None:
        def rename() -> None:
            old = self._locate_entry(source)
            new = self._locate_entry(target, checked=old)
            self._rename(old, new)
            if fsync:
                sync_directory(os.path.dirname(new))

        await self._run(brief_if(not fsync, rename))

    async def link(self, source: str, target: str) -> None:
        await self._run(lambda: os.link(self._locate_entry(source), self._locate_entry(target)))

    async def remove(self, path: str) -> None:
        await self._run(lambda: _remove(self._locate_entry(path)))

    async def space(self) -> tuple[int, int]:
        usage = await self._run(lambda: shutil.disk_usage(self._root))
        return usage.free, usage.total

    async def fsync(self, path: str) -> None:
        await self._run(lambda: _fsync(self._locate_entry(path)))

    async def fsync_folder(self, path: str) -> None:
        await self._run(lambda: sync_directory(self._locate(path)))

    async def _run(self, operation: Callable[[], T]) -> T:
        return await self._threads.run_unless_brief(operation)

    def _locate(self, path: str, checked: str = "") -> str:
        """Return the absolute path; "" is the root. The ancestors of `checked` are known not to be symbolic links."""
        place = str(self._root)
        path_steps(path)  # checks the path
        for depth, step in enumerate(path_steps(self._names.stored(path))):
            place = f"{place}/{step}"
            if (depth, step) == (0, _SCRATCH) or (not checked.startswith(f"{place}/") and os.path.islink(place)):
                raise _not_plain(place)
        return place

    def _locate_entry(self, path: str, checked: str = "") -> str:
        """As `_locate`, for operations that would make no sense on the root."""
        if path == "":
            raise BadArguments("this operation is not allowed on a server's root directory: specify a path inside it")
        return self._locate(path, checked)

    def _write(self, place: str, data: bytes) -> None:
        fresh = self._scratch / str(next(self._scratch_names))
        try:
            fresh.write_bytes(data)
            fresh.rename(place)
        except OSError as problem:
            fresh.unlink(missing_ok=True)
            raise type(problem)(problem.errno, problem.strerror, place) from problem

    def _rename(self, source: str, target: str) -> None:
        with self._renaming:
            parent, name = os.path.split(source)
            # A user names these. ATTACH PART 'ALL_1_1_0' must not put `all_1_1_0` into another partition.
            if self._ignores_case and os.path.basename(parent) == DETACHED and name not in os.listdir(parent):
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), source)
            folder = stat.S_ISDIR(os.lstat(source).st_mode)
            if folder and os.path.exists(target):  # POSIX would replace an empty folder
                raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), target)
            same_file = (
                not folder and source != target and os.path.exists(target) and os.path.samefile(source, target)
            )
            os.rename(source, target)
            if same_file:  # of two names of one file, POSIX would keep both
                os.unlink(source)


def _write_folder(place: str, files: Sequence[tuple[str, bytes]], links: Links, fsync: bool) -> None:
    try:
        os.mkdir(place)
    except FileExistsError:
        before_waiting()
        _remove(place)
        os.mkdir(place)
    try:
        for name, content in files:
            _create_file(f"{place}/{name}", content)
        for name, source in links:
            os.link(source, f"{place}/{name}")
        if fsync:  # not before all are written: what the first one waits for then serves the others, too
            for name, _ in (*files, *links):
                _fsync(f"{place}/{name}")
            sync_directory(place)
    except OSError:
        shutil.rmtree(place, ignore_errors=True)
        raise


def _create_file(place: str, content: bytes) -> None:
    descriptor = os.open(place, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666)  # `open` makes three more system calls
    try:
        left = memoryview(content)
        while left:
            left = left[os.write(descriptor, left) :]
    finally:
        os.close(descriptor)


def _read_file(place: str) -> bytes:
    with open(place, "rb", buffering=0) as file:
        return file.readall()


def _read_folder(place: str) -> dict[str, bytes]:
    with os.scandir(place) as entries:
        found = sorted(entries, key=lambda entry: entry.name)
    contents = {}
    for entry in found:
        if entry.is_symlink():
            raise _not_plain(entry.path)
        if not entry.is_file() or entry.stat().st_size > BRIEF_BYTES:
            before_waiting()
        contents[entry.name] = _read_file(entry.path)
    return contents


def _append(place: str, data: bytes) -> None:
    with open(place, "r+b", buffering=0) as file:
        size = file.seek(0, os.SEEK_END)
        try:
            left = memoryview(data)
            while left:
                left = left[file.write(left) :]
        except OSError as problem:
            file.truncate(size)
            raise type(problem)(problem.errno, problem.strerror, place) from problem


def _remove(place: str) -> None:
    if stat.S_ISDIR(os.lstat(place).st_mode):
        shutil.rmtree(place)
    else:
        os.unlink(place)


def _fsync(place: str) -> None:
    descriptor = os.open(place, os.O_RDONLY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def _not_plain(place: str) -> BadArguments:
    return BadArguments(f"{place!r} is not a regular file or directory of this server")
