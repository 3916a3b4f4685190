"""Notice that a process outside the verification writes to a file that a run has changed.

verify sees a run open a file, but not write to it. So it counts: each of the run's opens and renames explains one
event of inotify(7), and an event that is left over comes from another process. One that keeps the file open causes no
such event, and `has_writer` finds it.
"""

from __future__ import annotations

import errno
import fcntl
import os
import signal
import stat
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from glob import glob

if sys.platform == "linux":  # it is installed only there, and merge-reports imports this module
    from inotify_simple import INotify, flags

_POLL_SECONDS = 0.001


@dataclass(slots=True)
class Expected:
    """The events that runs may still cause at one name. It has several paths if its folder was renamed."""

    paths: set[str] = field(default_factory=set)
    closes: int = 0
    moves: int = 0


class OtherWriters:
    """Raises OSError if the system has no inotify instance to give."""

    def __init__(self) -> None:
        self._inotify = INotify(nonblocking=True)
        self._names: dict[tuple[int, str], Expected] = {}  # by the folder's watch
        self.closed: set[str] = set()  # the paths whose last expected close has come; the caller may clear it

    def fileno(self) -> int:
        return int(self._inotify.fileno())

    def close(self) -> None:
        self._inotify.close()

    def follow(self, path: str) -> Expected:
        """Call `written` first, so that no earlier event counts. Raises OSError."""
        folder, name = os.path.split(path)
        # inotify merges equal events in a row, and OPEN keeps two closes apart.
        watch = self._inotify.add_watch(folder, flags.OPEN | flags.CLOSE_WRITE | flags.MOVED_TO)
        expected = self._names.setdefault((watch, name), Expected())
        expected.paths.add(path)
        return expected

    def forget(self) -> None:
        for watch in {watch for watch, _ in self._names}:
            with suppress(OSError):  # the folder has been removed
                self._inotify.rm_watch(watch)
        self._names.clear()
        self.closed.clear()

    def written(self) -> Iterator[set[str]]:
        """Yield the paths of each followed file that another process may have written since the last call."""
        for event in self._inotify.read(timeout=0):
            if event.mask & flags.Q_OVERFLOW:
                yield from (expected.paths for expected in self._names.values())
            elif (expected := self._names.get((event.wd, event.name))) and not event.mask & flags.OPEN:
                if event.mask & flags.CLOSE_WRITE and expected.closes:
                    expected.closes -= 1
                    if not expected.closes:
                        self.closed |= expected.paths
                elif event.mask & flags.MOVED_TO and expected.moves:
                    expected.moves -= 1
                else:
                    yield expected.paths


def keeps_writer(path: str, deadline: float) -> bool:
    """As `has_writer`, but give a process that is closing the file until that time.monotonic()."""
    while has_writer(path):
        if time.monotonic() > deadline:
            return True
        time.sleep(_POLL_SECONDS)
    return False


def has_writer(path: str) -> bool:
    """Return True if any process may have this regular file open for writing, or mapped for that.

    The kernel grants a read lease only if none has (fcntl(2)). Not every user and file system gets an answer.
    """
    try:
        status = os.lstat(path)
        if not stat.S_ISREG(status.st_mode):
            return False
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    except OSError:
        return False
    try:
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)  # the SIGIO of a broken lease would end this process
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except OSError as error:
        is_hidden = os.geteuid() not in (0, status.st_uid)  # so are the owner's processes
        if error.errno == errno.EAGAIN and _is_local(status):
            return True
        return is_hidden or any(_writes_to(link, path) for link in glob("/proc/[0-9]*/fd/*"))
    finally:
        os.close(descriptor)
    return False


def _is_local(status: os.stat_result) -> bool:
    """NFS and SMB also deny a lease that their server has not delegated."""
    device = f"{os.major(status.st_dev)}:{os.minor(status.st_dev)}"
    with open("/proc/self/mountinfo", errors="replace") as mounts:
        kinds = [line.partition(" - ")[2] for line in mounts if line.split()[2] == device]
    return not any(kind.startswith(("nfs", "cifs", "smb")) for kind in kinds)


def _writes_to(link: str, path: str) -> bool:
    """The mode of a descriptor's link shows how it was opened."""
    with suppress(OSError):
        return os.readlink(link) == path and bool(os.lstat(link).st_mode & stat.S_IWUSR)
    return False
