"""Save what a call is about to change, so that it can be undone, or refuse the call."""

from __future__ import annotations

import errno
import os
import socket
import stat
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import NamedTuple

from clickhouse_sim.verify.program.confinement.addresses import Address
from clickhouse_sim.verify.program.confinement.files.changes import Change, Kind
from clickhouse_sim.verify.program.confinement.files.journal import Journal, Left
from clickhouse_sim.verify.program.confinement.files.steps import (
    Altered,
    Attributes,
    Created,
    Moved,
    Removed,
    Written,
    copy_file,
    first_difference,
    status_of,
)
from clickhouse_sim.verify.program.confinement.files.writers import Expected, OtherWriters, has_writer, keeps_writer
from clickhouse_sim.verify.program.confinement.sockets import has_listener

_RENAME_NOREPLACE = 1
_CLOSE_SECONDS = 0.1  # inotify reports a close before it is complete
_OPEN_ELSEWHERE = "another process may have it open for writing"


class Irreversible(Exception):
    """The message completes "because"."""


class _Saved(NamedTuple):
    """A file that may change without a further copy. `inode` is 0 until a new file is seen."""

    inode: int
    is_new: bool


class Originals:
    """The changes since the last `restore`, of all runs. It leaves alone the paths that are not `is_protected`.

    Raises OSError if the system has no inotify instance to give.
    """

    def __init__(self, is_protected: Callable[[str], bool]) -> None:
        self._is_protected = is_protected
        self._journal = Journal()
        self.writers = OtherWriters()
        self._saved: dict[str, _Saved] = {}
        self._created: set[str] = set()  # since the last restore
        self._copies: dict[str, str] = {}  # by path
        self._earlier_copies: dict[str, str] = {}  # the next run usually changes the same files

    def close(self) -> None:
        """Call after `restore`."""
        self.writers.close()
        self._journal.close()

    def is_new(self, path: str) -> bool:
        return path in self._saved and self._saved[path].is_new

    def notice_others(self) -> None:
        for paths in self.writers.written():
            for path in paths:
                self._saved.pop(path, None)
                with suppress(OSError):  # only a watchdog would lack it
                    self._journal.dispute(path)
        while self.writers.closed:
            path = self.writers.closed.pop()
            # If a run still has the file open, that close was another process's.
            if path not in self._journal.disputed and keeps_writer(path, time.monotonic() + _CLOSE_SECONDS):
                with suppress(OSError):
                    self._journal.suspect(path)

    def restore(self) -> list[Left]:
        """Undo all changes, and return what is left. Call while no run is active."""
        left = self._journal.undo(self.writers.written)
        self.writers.forget()
        self._saved.clear()
        self._created.clear()
        self._earlier_copies, self._copies = self._copies, {}
        self._journal.discard_copies(self._earlier_copies.values())
        return left

    def save(self, change: Change) -> None:
        """Call before the change. Raises Irreversible."""
        self.notice_others()
        path = change.path
        try:
            if change.kind is Kind.MOVE:
                self._before_move(change.source, path, change.flags)
            elif change.kind is Kind.LINK:
                self._before_link(change.source, path)
            elif (status := status_of(path)) is None:
                if change.kind is Kind.CREATE or (change.kind is Kind.WRITE and change.flags & os.O_CREAT):
                    self._before_creation(path, change.flags)
            elif change.kind in (Kind.WRITE, Kind.TRUNCATE) and not change.is_exclusive:
                self._before_write(change, status)
            elif change.kind is Kind.REMOVE and _can_remove(change, status):
                self._before_removal(path, status, may_link=True)
            elif change.kind is Kind.ATTRIBUTES:
                self._before_attributes(path, status)
        except OSError as error:
            if error.errno == errno.ENOENT and path in self._created:  # another run has removed it meanwhile
                self._created.remove(path)  # so that a second failure counts
                self.save(change)
                self._created.add(path)
                return
            if error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
                folder = self._journal.folder.parent
                raise Irreversible(f"{folder} has no space for a copy. Free some, or set TMPDIR") from None
            raise Irreversible(f"verify cannot keep a copy ({error.strerror}: {error.filename})") from None

    # --- before each kind of call -------------------------------------------------------------------------------

    def _before_creation(self, path: str, flags: int = 0) -> None:
        if _has_writable_folder(path):
            self._follow(path, flags)
            self._journal.add(Created(path))
            self._saved[path] = _Saved(0, is_new=True)
            self._created.add(path)

    def _before_write(self, change: Change, status: os.stat_result) -> None:
        path = change.path
        if stat.S_ISBLK(status.st_mode):
            raise Irreversible("it is a disk")
        if not (stat.S_ISREG(status.st_mode) and os.access(path, os.W_OK)):
            return
        if not self._saved_as(path, status):
            is_shared = self._has_other_writer(path)
            if is_shared and not (change.appends and change.flags & os.O_WRONLY):  # more lines do a log no harm
                raise Irreversible(_OPEN_ELSEWHERE)
            self._save_contents(path, status)
            if is_shared:
                self._journal.dispute(path)
        self._follow(path, change.flags)

    def _before_attributes(self, path: str, status: os.stat_result) -> None:
        """The mode of a new folder can keep its files from being removed."""
        if stat.S_ISDIR(status.st_mode) or not self._is_own(path, status):
            if stat.S_ISREG(status.st_mode):
                self._follow(path)
            self._journal.add(Altered(path, Attributes.of(path)))

    def _before_removal(self, path: str, status: os.stat_result, *, may_link: bool) -> None:
        """A hard link is quicker than a copy, and brings back the same file. It does not keep the old contents."""
        if stat.S_ISDIR(status.st_mode) or not self._is_own(path, status):
            self._follow(path)
            copy = self._link(path) if may_link else ""
            if not copy:
                _check_replaceable(path, status)
                if not self._saved_as(path, status) and self._has_other_writer(path):
                    raise Irreversible(_OPEN_ELSEWHERE)
                copy = self._copy(path) if stat.S_ISREG(status.st_mode) else ""
            target = os.readlink(path) if stat.S_ISLNK(status.st_mode) else ""
            self._journal.add(Removed(path, Attributes.of(path), copy, target))
        self._saved.pop(path, None)

    def _before_link(self, source: str, path: str) -> None:
        if status_of(path):
            return
        status = status_of(source)  # a file from O_TMPFILE has none
        is_users = status is not None and self._is_protected(source) and not self._is_own(source, status)
        if self._is_protected(path):
            self._before_creation(path)
            if is_users:
                self._saved.pop(path, None)  # a write under the new name changes the user's file
        elif status and is_users and stat.S_ISREG(status.st_mode) and not self._saved_as(source, status):
            self._save_contents(source, status)  # no later write is seen

    def _before_move(self, source: str, path: str, flags: int) -> None:
        if flags & ~_RENAME_NOREPLACE:
            raise Irreversible("verify cannot follow an exchange of two names")
        status, replaced = status_of(source), status_of(path)
        if status is None or (replaced and flags) or not _can_move(source, path):
            return
        if not self._is_protected(path):  # no later change is seen, so this is a removal
            for each in reversed(list(_tree(source))):
                self._before_removal(each, os.lstat(each), may_link=False)
            return
        if replaced:
            self._before_removal(path, replaced, may_link=True)
        expected = self._follow(path)
        expected.moves += 1
        if self._is_protected(source):
            expected.closes += self._follow(source).closes  # a file can be renamed while it is open
            self._save_move(source, path, status)
            return
        for each in _tree(source):
            new = path + each.removeprefix(source)
            self._journal.add(Created(new))
            self._saved[new] = _Saved(os.lstat(each).st_ino, is_new=True)
            if has_writer(each):  # its opens were not counted
                self._follow(path if each == source else each).closes = sys.maxsize

    # --- saving -------------------------------------------------------------------------------------------------

    def _save_contents(self, path: str, status: os.stat_result) -> None:
        self._follow(path)
        self._journal.add(Written(path, Attributes.of(path), self._copy(path)))
        self._saved[path] = _Saved(status.st_ino, is_new=False)

    def _save_move(self, source: str, path: str, status: os.stat_result) -> None:
        if stat.S_ISREG(status.st_mode) and not self._saved_as(source, status) and os.access(source, os.R_OK):
            # Another process may empty the new folder.
            self._journal.add(Removed(source, Attributes.of(source), self._copy(source)))
        self._journal.add(Moved(path, source, status))
        moved = [source]
        if stat.S_ISDIR(status.st_mode):
            moved += [each for each in self._saved if each.startswith(source + "/")]
        for old in moved:
            if (found := status_of(old)) and self._saved_as(old, found):
                self._saved[path + old.removeprefix(source)] = self._saved.pop(old)

    def _saved_as(self, path: str, status: os.stat_result) -> _Saved | None:
        saved = self._saved.get(path)
        if saved is None or saved.inode not in (0, status.st_ino):
            return None
        self._saved[path] = saved._replace(inode=status.st_ino)
        return saved

    def _has_other_writer(self, path: str) -> bool:
        """Concurrent runs can remove and create one name in another order than their calls were held.

        The file there is then unknown, but its writer is a run. Any other writer still shows at the restore.
        """
        return path not in self._created and has_writer(path)

    def _is_own(self, path: str, status: os.stat_result) -> bool:
        saved = self._saved_as(path, status)
        return saved is not None and saved.is_new

    def _follow(self, path: str, flags: int = os.O_RDONLY) -> Expected:
        """`flags` are those of an open."""
        try:
            expected = self.writers.follow(path)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            raise Irreversible("inotify cannot follow more folders. Raise fs.inotify.max_user_watches") from None
        if flags & os.O_ACCMODE != os.O_RDONLY:
            expected.closes += 1
        return expected

    def _copy(self, path: str) -> str:
        copy = self._earlier_copies.get(path)
        if copy is None or first_difference(copy, path) is not None:
            copy = self._journal.name_for_copy(path)
            copy_file(path, copy)
        self._copies[path] = copy
        return copy

    def _link(self, path: str) -> str:
        """Return an empty string for a folder, or a file on another file system."""
        if os.path.isdir(path):
            return ""
        copy = self._journal.name_for_copy(path)
        try:
            os.link(path, copy, follow_symlinks=False)
        except OSError:
            return ""
        return copy


def _has_writable_folder(path: str) -> bool:
    """Otherwise, a call that adds or removes this name fails."""
    folder = os.path.dirname(path)
    return os.path.isdir(folder) and os.access(folder, os.W_OK | os.X_OK)


def _can_remove(change: Change, status: os.stat_result) -> bool:
    return stat.S_ISDIR(status.st_mode) == bool(change.flags) and _has_writable_folder(change.path)


def _can_move(source: str, path: str) -> bool:
    """Return False if rename(2) does nothing, or fails for a reason that shows beforehand."""
    if f"{path}/".startswith(f"{source}/") or not (_has_writable_folder(source) and _has_writable_folder(path)):
        return False
    if os.stat(os.path.dirname(source)).st_dev != os.stat(os.path.dirname(path)).st_dev:
        return False
    if (replaced := status_of(path)) is None:
        return True
    if stat.S_ISDIR(os.lstat(source).st_mode):
        return stat.S_ISDIR(replaced.st_mode) and not os.listdir(path)
    return not stat.S_ISDIR(replaced.st_mode)


def _check_replaceable(path: str, status: os.stat_result) -> None:
    """Raise Irreversible unless a new file can take this one's place."""
    groups = (os.getegid(), *os.getgroups(), os.stat(os.path.dirname(path)).st_gid)
    if os.geteuid() != 0 and (status.st_uid != os.geteuid() or status.st_gid not in groups):
        raise Irreversible("it belongs to another user or group")
    if stat.S_ISREG(status.st_mode) and status.st_nlink > 1:
        raise Irreversible("it has other hard links. Set TMPDIR to a folder on its file system")
    if stat.S_ISSOCK(status.st_mode) and has_listener(Address(socket.AF_UNIX, 0, path)):
        raise Irreversible("a process listens there")


def _tree(root: str) -> Iterator[str]:
    """Yield a path and all below it, each folder before its entries."""
    yield root
    if not os.path.islink(root) and os.path.isdir(root):
        for name in os.listdir(root):
            yield from _tree(os.path.join(root, name))
