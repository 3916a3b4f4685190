"""The real disk: the `Disk` port on the operating system.

This is a named adapter: its blocking calls run on a small thread pool of its own, and the event loop never waits
for a file. An operation that has begun is carried through even when the one who awaited it is cancelled.
"""

from __future__ import annotations

import asyncio
import errno
import itertools
import os
import shutil
import stat
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import lru_cache
from pathlib import Path
from typing import TypeVar

from coordinator.primitives.durability import sync_directory, sync_file
from replica.api.errors import BadArguments

T = TypeVar("T")

_THREADS = 4

# Where new content is written before it takes its name; invisible through the port.
_SCRATCH = ".writing"


@lru_cache(maxsize=4096)
def path_steps(path: str) -> tuple[str, ...]:
    """The names along a path of the `Disk` port; none of them for "", the root itself.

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


def check_names(files: Sequence[tuple[str, bytes]]) -> None:
    """Raises BadArguments unless each name is one step of a path."""
    for name, _ in files:
        if len(path_steps(name)) != 1:
            raise BadArguments(f"{name!r} is not a valid file name")


class LocalDisk:
    """Files below `root`, which is created if missing. One process owns a root at a time.

    Follows no symbolic link below the root: a path that meets one is refused (BadArguments). `write` replaces a
    file in one step, so that a reader sees the old content or the new, a full disk leaves the old one, and
    another name given by `link` keeps what it had. An `append` that the disk refuses leaves the file as it was.
    """

    def __init__(self, root: Path) -> None:
        root.mkdir(parents=True, exist_ok=True)
        self._root = root.resolve()
        self._scratch = self._root / _SCRATCH
        shutil.rmtree(self._scratch, ignore_errors=True)
        self._scratch.mkdir()
        self._scratch_names = itertools.count()
        self._renaming = threading.Lock()
        self._threads = ThreadPoolExecutor(_THREADS, thread_name_prefix="disk")

    def close(self) -> None:
        """Finish what has begun and let the threads go."""
        self._threads.shutdown()

    async def make_folder(self, path: str) -> None:
        await self._run(lambda: self._locate(path).mkdir(parents=True, exist_ok=True))

    async def write(self, path: str, data: bytes) -> None:
        await self._run(lambda: self._write(self._locate_entry(path), data))

    async def write_folder(self, path: str, files: Sequence[tuple[str, bytes]], fsync: bool) -> None:
        check_names(files)
        await self._run(lambda: _write_folder(self._locate_entry(path), files, fsync=fsync))

    async def append(self, path: str, data: bytes) -> None:
        await self._run(lambda: _append(self._locate_entry(path), data))

    async def read(self, path: str) -> bytes:
        return await self._run(lambda: self._locate(path).read_bytes())

    async def read_folder(self, path: str) -> dict[str, bytes]:
        return await self._run(lambda: _read_folder(self._locate_entry(path)))

    async def list(self, path: str) -> list[str]:
        names = await self._run(lambda: os.listdir(self._locate(path)))
        return sorted(name for name in names if path or name != _SCRATCH)

    async def exists(self, path: str) -> bool:
        return await self._run(lambda: self._locate(path).exists())

    async def rename(self, source: str, target: str, fsync: bool = False) -> None:
        def rename() -> None:
            old, new = self._locate_entry(source), self._locate_entry(target)
            self._rename(old, new)
            if fsync:
                sync_directory(new.parent)

        await self._run(rename)

    async def link(self, source: str, target: str) -> None:
        await self._run(lambda: os.link(self._locate_entry(source), self._locate_entry(target)))

    async def remove(self, path: str) -> None:
        await self._run(lambda: _remove(self._locate_entry(path)))

    async def fsync(self, path: str) -> None:
        await self._run(lambda: _fsync(self._locate_entry(path)))

    async def fsync_folder(self, path: str) -> None:
        await self._run(lambda: sync_directory(self._locate(path)))

    async def _run(self, operation: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._threads, operation)

    def _locate(self, path: str) -> Path:
        """The place of a path in the operating system; the path "" is the root."""
        place = self._root
        for step in path_steps(path):
            place = place / step
            if place == self._scratch or place.is_symlink():
                raise _not_plain(place)
        return place

    def _locate_entry(self, path: str) -> Path:
        """As `_locate`, for operations that would make no sense on the root."""
        if path == "":
            raise BadArguments("this operation is not allowed on a server's root directory: specify a path inside it")
        return self._locate(path)

    def _write(self, place: Path, data: bytes) -> None:
        fresh = self._scratch / str(next(self._scratch_names))
        try:
            fresh.write_bytes(data)
            fresh.rename(place)
        except OSError as problem:
            fresh.unlink(missing_ok=True)
            raise type(problem)(problem.errno, problem.strerror, str(place)) from problem

    def _rename(self, source: Path, target: Path) -> None:
        with self._renaming:
            folder = stat.S_ISDIR(source.lstat().st_mode)
            if folder and target.exists():  # POSIX would replace an empty folder
                raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(target))
            same_file = not folder and source != target and target.exists() and source.samefile(target)
            source.rename(target)
            if same_file:  # of two names of one file, POSIX would keep both
                source.unlink()


def _write_folder(place: Path, files: Sequence[tuple[str, bytes]], fsync: bool) -> None:
    try:
        place.mkdir()
    except FileExistsError:
        _remove(place)
        place.mkdir()
    paths = [f"{place}/{name}" for name, _ in files]
    try:
        for path, (_, content) in zip(paths, files, strict=True):
            with open(path, "xb") as file:
                file.write(content)
        if fsync:  # not before all are written: what the first one waits for then serves the others, too
            for path in paths:
                _fsync(path)
            sync_directory(place)
    except OSError:
        shutil.rmtree(place, ignore_errors=True)
        raise


def _read_folder(place: Path) -> dict[str, bytes]:
    with os.scandir(place) as entries:
        found = sorted(entries, key=lambda entry: entry.name)
    contents = {}
    for entry in found:
        if entry.is_symlink():
            raise _not_plain(entry.path)
        with open(entry.path, "rb") as file:
            contents[entry.name] = file.read()
    return contents


def _append(place: Path, data: bytes) -> None:
    with place.open("r+b", buffering=0) as file:
        size = file.seek(0, os.SEEK_END)
        try:
            left = memoryview(data)
            while left:
                left = left[file.write(left) :]
        except OSError as problem:
            file.truncate(size)
            raise type(problem)(problem.errno, problem.strerror, str(place)) from problem


def _remove(place: Path) -> None:
    if stat.S_ISDIR(place.lstat().st_mode):
        shutil.rmtree(place)
    else:
        place.unlink()


def _fsync(place: Path | str) -> None:
    descriptor = os.open(place, os.O_RDONLY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def _not_plain(place: Path | str) -> BadArguments:
    return BadArguments(f"{str(place)!r} is not a regular file or directory of this server")
