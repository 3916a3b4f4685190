"""The steps that undo a change of a file.

A step is recorded before its call, which may then fail. So each step checks what it finds, and can be repeated. None
deletes or overwrites a `disputed` path, which is one that another process may have written.
"""

from __future__ import annotations

import errno
import os
import shutil
import stat
from contextlib import suppress
from dataclasses import dataclass

_BLOCK_BYTES = 2**20


class Disputed(Exception):
    """The step would destroy what another process may have written."""


def status_of(path: str) -> os.stat_result | None:
    try:
        return os.lstat(path)
    except (FileNotFoundError, NotADirectoryError):
        return None


@dataclass(frozen=True, slots=True)
class Attributes:
    """What a file has apart from its contents. Access control lists are among the `extended` ones."""

    status: os.stat_result
    extended: dict[str, bytes]

    @classmethod
    def of(cls, path: str) -> Attributes:
        extended = {}
        with suppress(OSError):  # the file system may have none
            for name in os.listxattr(path, follow_symlinks=False):
                extended[name] = os.getxattr(path, name, follow_symlinks=False)
        return cls(os.lstat(path), extended)

    def apply(self, path: str) -> None:
        old, now = self.status, Attributes.of(path)
        has_other_owner = (now.status.st_uid, now.status.st_gid) != (old.st_uid, old.st_gid)
        if has_other_owner:
            os.chown(path, old.st_uid, old.st_gid, follow_symlinks=False)
        if now.status.st_mode != old.st_mode or (has_other_owner and not stat.S_ISLNK(old.st_mode)):
            os.chmod(path, stat.S_IMODE(old.st_mode))
        with suppress(PermissionError):  # these are for the owner, and labels for the system
            if now.status.st_mtime_ns != old.st_mtime_ns:
                os.utime(path, ns=(old.st_atime_ns, old.st_mtime_ns), follow_symlinks=False)
            for name in now.extended.keys() - self.extended.keys():
                os.removexattr(path, name, follow_symlinks=False)
            for name, value in self.extended.items() - now.extended.items():
                os.setxattr(path, name, value, follow_symlinks=False)


@dataclass(frozen=True, slots=True)
class Created:
    path: str

    def undo(self, disputed: set[str]) -> None:
        """A folder stays if it has a cache or another process's files."""
        if (status := status_of(self.path)) is None:
            return
        if stat.S_ISDIR(status.st_mode):
            shutil.rmtree(os.path.join(self.path, "__pycache__"), ignore_errors=True)
            try:
                os.rmdir(self.path)
            except OSError as error:
                if error.errno != errno.ENOTEMPTY:
                    raise
        elif self.path in disputed:
            raise Disputed
        else:
            os.unlink(self.path)


@dataclass(frozen=True, slots=True)
class Written:
    path: str
    attributes: Attributes
    copy: str

    def undo(self, disputed: set[str]) -> None:
        """Write into the same file, which may have other names."""
        status = status_of(self.path)
        if status is None or not stat.S_ISREG(status.st_mode):
            raise Disputed
        if (offset := first_difference(self.copy, self.path)) is not None:
            if self.path in disputed:
                raise Disputed
            with open(self.copy, "rb") as copy, open(self.path, "r+b") as file:
                copy.seek(offset)
                file.seek(offset)
                shutil.copyfileobj(copy, file, _BLOCK_BYTES)
                file.truncate()
        if self.path not in disputed:
            self.attributes.apply(self.path)


@dataclass(frozen=True, slots=True)
class Removed:
    """`copy` is a hard link or a copy. Without one, the attributes and the `target` of a link say everything."""

    path: str
    attributes: Attributes
    copy: str = ""
    target: str = ""

    def undo(self, disputed: set[str]) -> None:
        old = self.attributes.status
        if status := status_of(self.path):
            is_same = os.path.samestat(status, old) and self.path not in disputed
            is_equal = (status.st_size, status.st_mtime_ns) == (old.st_size, old.st_mtime_ns)
            if not (is_same or is_equal or (stat.S_ISDIR(old.st_mode) and stat.S_ISDIR(status.st_mode))):
                raise Disputed
            return
        if self.copy and os.path.samestat(os.lstat(self.copy), old):
            os.link(self.copy, self.path, follow_symlinks=False)
            return
        if stat.S_ISDIR(old.st_mode):
            os.mkdir(self.path, 0o700)
        elif self.target:
            os.symlink(self.target, self.path)
        elif self.copy:
            unfinished = os.path.join(os.path.dirname(self.path), ".chsim-restoring")
            copy_file(self.copy, unfinished)
            os.rename(unfinished, self.path)
        else:
            os.mknod(self.path, old.st_mode, old.st_rdev)
        self.attributes.apply(self.path)


@dataclass(frozen=True, slots=True)
class Moved:
    """The file with that `status` got the name `path`."""

    path: str
    source: str
    status: os.stat_result

    def undo(self, disputed: set[str]) -> None:
        if (status := status_of(self.path)) is None:
            return
        is_vacant = status_of(self.source) is None
        if is_vacant and self.path not in disputed:
            os.rename(self.path, self.source)
        elif is_vacant or os.path.samestat(status, self.status):
            disputed.add(self.source)
            raise Disputed


@dataclass(frozen=True, slots=True)
class Altered:
    path: str
    attributes: Attributes

    def undo(self, disputed: set[str]) -> None:
        if self.path not in disputed and status_of(self.path):
            self.attributes.apply(self.path)


Step = Created | Written | Removed | Moved | Altered


def copy_file(source: str, target: str) -> None:
    """Only the owner can read the copy. It is on disk before the original changes."""
    descriptor = os.open(target, os.O_WRONLY | os.O_CREAT, 0o600)
    try:
        shutil.copyfile(source, target)
        os.fsync(descriptor)
    except OSError:
        os.unlink(target)
        raise
    finally:
        os.close(descriptor)


def first_difference(one: str, other: str) -> int | None:
    """Return the offset of the first block that differs. A write through a memory mapping may leave no other sign."""
    with open(one, "rb") as first, open(other, "rb") as second:
        offset = 0
        while (block := first.read(_BLOCK_BYTES)) == second.read(_BLOCK_BYTES):
            if not block:
                return None
            offset += len(block)
        return offset
