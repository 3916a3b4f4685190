"""Flush files and directories to stable storage on Linux and macOS."""

from __future__ import annotations

import errno
import fcntl
import os

_UNSUPPORTED = (errno.EINVAL, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY)


def sync_file(descriptor: int) -> None:
    """Make the contents and size of an open file durable. Raises OSError."""
    if not _full_sync(descriptor):
        getattr(os, "fdatasync", os.fsync)(descriptor)


def sync_directory(path: str | os.PathLike[str]) -> None:
    """Make the creation, renaming and removal of a directory's entries durable. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        if not _full_sync(descriptor):
            os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _full_sync(descriptor: int) -> bool:
    """Use F_FULLFSYNC if the system and file system have it. On macOS, fsync leaves data in the drive's cache."""
    command = getattr(fcntl, "F_FULLFSYNC", None)
    if command is None:
        return False
    try:
        fcntl.fcntl(descriptor, command)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
        return False
    return True
