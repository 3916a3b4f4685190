"""Find out which of the user's files the runs change, and which of those are checkpoints.

A checkpoint is a file that a start looks at before it has written it. A log is none, and a spool's files are.
"""

from __future__ import annotations

import os
import re
import stat
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterable, Set
from contextlib import suppress
from dataclasses import dataclass, field
from glob import escape, glob

from clickhouse_sim.verify.program.confinement.files.changes import Change, Kind

_GENERATED = re.compile(r"[^\W_]*\d[^\W_]*")


def shape_of(name: str) -> str:
    """Hide the parts that may be numbers, times or ids."""
    return _GENERATED.sub("*", name)


@dataclass(slots=True)
class _Use:
    """How one run has used one path. `first` is the path's `_version` before that."""

    first: object
    is_scratch: bool
    by_program: bool = False
    only_appends: bool = True
    has_entries: bool = False  # it is a folder, in which the run has used another path


class Uses:
    """`shared` is the first path that makes runs go one at a time. `changed` has those that the program changed.

    A temporary file with a name of its own is not shared, even if a kill leaves it behind. Neither is a log to which
    the program only appends, or a folder that it only creates, once `excuse` has named it. Other runs cannot observe
    those changes.
    """

    def __init__(self) -> None:
        self.shared = ""
        self.changed: set[str] = set()
        self.appended: set[str] = set()  # those of `changed` that were only opened to append
        self.empty_folders: set[str] = set()  # those of `changed` that are new folders
        self._temporary = {os.path.realpath(tempfile.gettempdir()), "/tmp", "/var/tmp", "/dev/shm"}
        self._runs: dict[str, dict[str, _Use]] = defaultdict(dict)
        self._earlier: set[str] = set()  # the paths of the runs that have ended
        self._common: set[tuple[str, bool]] = set()  # the candidates for `shared`, each with `only_appends`
        self._logs: set[str] = set()  # their shapes
        self._folders: Set[str] = frozenset()

    def add(self, run: str, path: str, change: Change, *, by_program: bool) -> None:
        """`run` is the run's id. Call before the change."""
        uses, folder = self._runs[run], os.path.dirname(path)
        if path not in uses:
            first = _version(path)
            is_private = change.is_exclusive or folder in self._temporary or run in path
            is_private |= folder in uses and uses[folder].is_scratch
            uses[path] = _Use(first, is_scratch=first is None and is_private)
        uses[path].by_program |= by_program
        uses[path].only_appends &= change.appends
        if folder in uses:
            uses[folder].has_entries = True

    def end(self, run: str, is_protected: Callable[[str], bool]) -> dict[str, bool]:
        """Call before the restore. Return the shared paths that the program changed, with `only_appends`."""
        uses, changed = self._runs.pop(run, {}), {}
        for path, use in uses.items():
            now = _version(path)
            if (use.first is not None and now == use.first) or (use.has_entries and now is not None):
                continue  # SQLite opens a database for writing even to read it
            if not is_protected(path):
                continue  # its folder has turned out to be a cache
            is_common = path in self._earlier or any(path in others for others in self._runs.values())
            if is_common or (now != use.first and not use.is_scratch):
                self._share(path, use.only_appends)
                if use.by_program:
                    changed[path] = use.only_appends
            if use.by_program:
                self.changed.add(path)
                if use.only_appends:
                    self.appended.add(path)
                if use.first is None and _is_empty_folder(path):
                    self.empty_folders.add(path)
        self._earlier.update(uses)
        return changed

    def excuse(self, logs: Iterable[str], folders: Set[str]) -> None:
        self._logs, self._folders, self.shared = set(map(shape_of, logs)), folders, ""
        for path, only_appends in sorted(self._common):
            self._share(path, only_appends)

    def _share(self, path: str, only_appends: bool) -> None:
        self._common.add((path, only_appends))
        is_log = only_appends and shape_of(path) in self._logs
        if not is_log and path not in self._folders:
            self.shared = self.shared or path


@dataclass
class Lookups:
    """Follows one run whose reads are watched too. `logs` are the paths that earlier runs have only appended to.

    `undecided` are new files in a folder that the program has listed, perhaps only to import from it.
    """

    logs: Set[str]
    working_folder: str
    _seen: set[str] = field(default_factory=set)
    _listed: set[str] = field(default_factory=set)
    _replaced: set[str] = field(default_factory=set)
    _written: set[str] = field(default_factory=set)
    checkpoints: set[str] = field(default_factory=set)
    undecided: set[str] = field(default_factory=set)

    def add(self, change: Change) -> None:
        """Call before the program's call."""
        path = change.path
        if change.kind is Kind.READ and os.path.isdir(path):
            self._listed.add(path)
        elif self._looks(change) and path not in self._replaced:
            self._seen.add(path)
        if change.kind is Kind.MOVE and self._is_found(change.source, change):
            self.checkpoints.update((change.source, path))
        if change.kind not in (Kind.READ, Kind.STAT):
            self._written.add(path)
            if self._is_found(path, change):
                self.checkpoints.add(path)
            elif os.path.dirname(path) in self._listed and not os.path.lexists(path):
                self.undecided.add(path)
        if (
            change.kind is Kind.MOVE
            or change.is_exclusive
            or (change.kind is Kind.WRITE and change.flags & os.O_TRUNC)
        ):
            self._replaced.add(path)

    def unread(self, paths: Set[str]) -> set[str]:
        """Return the paths at which the program has not looked, nor at any that differs only in numbers."""
        seen = set(map(shape_of, self._seen))
        return {path for path in paths if shape_of(path) not in seen and not self._is_listed(path)}

    def unwritten(self, paths: Set[str]) -> set[str]:
        """Return the paths that the program has not changed, nor any that differs only in numbers."""
        written = set(map(shape_of, self._written))
        return {path for path in paths if shape_of(path) not in written}

    def _looks(self, change: Change) -> bool:
        """A logger may check the size of its file. A program that reads such a file opens it, once it exists."""
        if change.kind is Kind.STAT:
            return not (change.path in self.logs and os.path.exists(change.path))
        return change.kind is Kind.READ or change.is_exclusive or _reads_too(change)

    def _is_found(self, path: str, change: Change) -> bool:
        if path in self._seen:
            return True
        if path in self.logs or path in self._replaced:
            return False
        if change.kind is Kind.WRITE and change.flags & (os.O_TRUNC | os.O_APPEND):
            return self._is_listed(path)
        return os.path.dirname(path) in self._listed

    def _is_listed(self, path: str) -> bool:
        """Python lists the folders that it may import from, which says nothing about a file that is written there."""
        folder = os.path.dirname(path)
        return folder in self._listed and folder != self.working_folder and not glob(f"{escape(folder)}/*.py")


def _reads_too(change: Change) -> bool:
    return change.kind is Kind.WRITE and change.flags & (os.O_ACCMODE | os.O_TRUNC) == os.O_RDWR


def _is_empty_folder(path: str) -> bool:
    with suppress(OSError):
        return not os.path.islink(path) and not os.listdir(path)
    return False


def _version(path: str) -> object:
    with suppress(OSError):
        status = os.lstat(path)
        if stat.S_ISDIR(status.st_mode):
            return status.st_ino, status.st_mode
        return status.st_ino, status.st_mode, status.st_mtime_ns, status.st_size
    return None
