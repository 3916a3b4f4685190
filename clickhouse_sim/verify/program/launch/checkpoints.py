"""Follow the changes of a program's checkpoints, and halt the program right after one. This needs Linux.

An inotify descriptor signals its owner from within the system call that makes a change (inotify(7), fcntl(2)). With
the program as the owner, it can be stopped or killed there, in any language and without tracing it. If a thread other
than the main one makes three or more changes, or writes to an open file, the kill can come later than planned.
"""

from __future__ import annotations

import fcntl
import os
import signal
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import psutil
from inotify_simple import Event, INotify, flags

from clickhouse_sim.verify.history.schedule import MOST_FILE_CHANGES, FileChange
from clickhouse_sim.verify.program.confinement.files.uses import shape_of

_CHANGES = flags.MODIFY | flags.CLOSE_WRITE | flags.MOVED_TO | flags.DELETE
_ALL_EVENTS = _CHANGES | flags.MOVED_FROM | flags.OPEN | flags.CREATE


class CheckpointWatch:
    """Follows every file in `folder`, and those whose names differ at most in numbers from one of the `others`.

    Raises OSError if the system has no inotify instance to give.
    """

    def __init__(self, folder: Path, others: Iterable[str] = ()) -> None:
        if not hasattr(fcntl, "F_SETSIG"):
            raise OSError("inotify needs Linux")
        self._folder = folder
        self._shapes: dict[str, set[str]] = defaultdict(set)  # by folder
        for path in others:
            self._shapes[os.path.dirname(path)].add(shape_of(os.path.basename(path)))
        self._shapes_by_watch: dict[int, set[str]] = {}
        self._inotify = INotify(nonblocking=True)
        self._file_watches: list[int] = []
        self._awaited = (0, "")
        self._has_only_awaited = False  # no other event is watched
        self._group = 0
        self.remaining = 0  # the changes until the kill
        self.is_incomplete = False  # the system has refused a watch, or dropped events

    def close(self) -> None:
        self._inotify.close()

    def changes(self) -> list[FileChange]:
        """Return the changes since the last call that another one followed. A kill after the last adds nothing.

        A file that is opened, written and then renamed is one change. In a file that stays open, each write is one.
        The beginnings of rewrites follow.
        """
        events = self._events()
        self.is_incomplete |= any(event.mask & flags.Q_OVERFLOW for event in events)
        events = [event for event in events if event.name]
        self._watch(_ALL_EVENTS)
        opened = {event.name for event in events if event.mask & flags.OPEN}
        counts: Counter[tuple[int, str]] = Counter()
        changes: list[FileChange] = []
        for event in events:
            if kind := event.mask & _CHANGES:
                counts[key := _series(event.name, kind)] += 1
                if kind != flags.MODIFY or event.name not in opened:
                    changes.append(FileChange(event.name, kind, counts[key]))
            elif event.mask & flags.MOVED_FROM and changes and changes[-1].name == event.name:
                changes.pop()
        return [*_firsts(changes[:-1]), *_firsts(_rewrites(events))]

    def arm(self, change: FileChange, group: int) -> None:
        """Halt a process group at that change from now. Earlier ones of its kind stop the group until `step`."""
        is_rewrite = change.begins_rewrite and change.kind == flags.MODIFY
        if is_rewrite:
            self._watch_file(change.name)
        else:
            self._watch(change.kind)
        self._has_only_awaited = is_rewrite or (change.kind != flags.MODIFY and not self._shapes)
        self._inotify.read(timeout=0)
        self._group, self._awaited = group, _series(change.name, change.kind)
        fcntl.fcntl(self._inotify, fcntl.F_SETOWN, -group)
        self._expect(change.occurrence)

    def disarm(self) -> None:
        self._expect(0)

    def step(self, processes: Sequence[psutil.Process]) -> bool:
        """Let a stopped program continue. Return True once it has made the change."""
        if self._kills:
            self._expect(0 if self._inotify.read(timeout=0) else 1)
        elif any(map(_is_stopped, processes)):
            kinds = _CHANGES | flags.CREATE
            events = [_series(event.name, event.mask & kinds) for event in self._events()]
            self._expect(max(0, self.remaining - events.count(self._awaited)))
            if self.remaining:
                with suppress(ProcessLookupError):
                    os.killpg(self._group, signal.SIGCONT)
        return not self.remaining

    @property
    def _kills(self) -> bool:
        """True if the next event is the change. Unlike SIGSTOP, SIGKILL halts all threads at once."""
        return self.remaining == 1 and self._has_only_awaited

    def _expect(self, changes: int) -> None:
        self.remaining = changes
        fcntl.fcntl(self._inotify, fcntl.F_SETSIG, signal.SIGKILL if self._kills else signal.SIGSTOP)
        fcntl.fcntl(self._inotify, fcntl.F_SETFL, os.O_NONBLOCK | (os.O_ASYNC if changes else 0))

    def _events(self) -> list[Event]:
        """Return the new events, without those of the other files beside a checkpoint."""
        events = []
        for event in self._inotify.read(timeout=0):
            shapes = self._shapes_by_watch.get(event.wd)
            if shapes is None or shape_of(event.name) in shapes:
                events.append(event)
        return events

    def _folders(self) -> Iterator[tuple[str, list[str]]]:
        """Yield each folder, with the names of the files to follow."""
        for folder, _, files in os.walk(self._folder):
            yield folder, files
        for folder, shapes in self._shapes.items():
            _, _, files = next(os.walk(folder), (folder, [], []))
            yield folder, [name for name in files if shape_of(name) in shapes]

    def _watch(self, mask: int) -> None:
        """Equal events in a row are merged. A watch on each file puts one without a name between its writes."""
        self._forget_files()
        for folder, files in self._folders():
            if (watch := self._add_watch(folder, mask)) and folder in self._shapes:
                self._shapes_by_watch[watch] = self._shapes[folder]
            if mask & flags.MODIFY:
                self._add_files(folder, files)

    def _watch_file(self, name: str) -> None:
        """Watch only the files with that name or, if there are none, with one that differs only in its numbers."""
        self._watch(flags.MOVE_SELF)  # a watch needs an event, and a program does not move its folder
        folders = list(self._folders())
        is_present = any(name in files for _, files in folders)
        for folder, files in folders:
            alike = [each for each in files if shape_of(each) == shape_of(name)]
            self._add_files(folder, [each for each in alike if each == name or not is_present])

    def _add_files(self, folder: str, names: Sequence[str]) -> None:
        for name in names:
            if watch := self._add_watch(os.path.join(folder, name), flags.MODIFY | flags.DONT_FOLLOW):
                self._file_watches.append(watch)

    def _add_watch(self, path: str, mask: int) -> int | None:
        try:
            return int(self._inotify.add_watch(path, mask))
        except OSError as error:
            self.is_incomplete |= not isinstance(error, FileNotFoundError | PermissionError)
            return None

    def _forget_files(self) -> None:
        while self._file_watches:
            with suppress(OSError):  # the file has been removed
                self._inotify.rm_watch(self._file_watches.pop())


def _rewrites(events: Sequence[Event]) -> list[FileChange]:
    """Return the first change of each file that the program has opened, written and closed under its own name.

    Opening a file with O_TRUNC is a MODIFY event, so that is the moment at which an existing file is empty.
    """
    masks: dict[str, int] = defaultdict(int)
    firsts: dict[str, FileChange] = {}
    creations = 0
    for event in events:
        masks[event.name] |= event.mask
        if event.mask & flags.CREATE:
            creations += 1
            firsts.setdefault(event.name, FileChange(event.name, flags.CREATE, creations, begins_rewrite=True))
        elif event.mask & flags.MODIFY:
            firsts.setdefault(event.name, FileChange(event.name, flags.MODIFY, 1, begins_rewrite=True))
    written, temporary = flags.OPEN | flags.MODIFY | flags.CLOSE_WRITE, flags.MOVED_FROM | flags.DELETE
    rewrites = []
    for name, change in firsts.items():
        is_gone = next(event for event in reversed(events) if event.name == name).mask & temporary
        if masks[name] & written == written and not is_gone:
            rewrites.append(change)
    return rewrites


def _firsts(changes: Sequence[FileChange]) -> list[FileChange]:
    """Keep the first `MOST_FILE_CHANGES` changes of the files whose names differ only in numbers."""
    alike: Counter[str] = Counter()
    firsts = []
    for change in changes:
        alike[shape := shape_of(change.name)] += 1
        if alike[shape] <= MOST_FILE_CHANGES:
            firsts.append(change)
    return firsts


def _series(name: str, kind: int) -> tuple[int, str]:
    """Changes are counted by their kind, and writes also by their file."""
    return kind, shape_of(name) if kind == flags.MODIFY else ""


def _is_stopped(process: psutil.Process) -> bool:
    with suppress(psutil.Error):
        return bool(process.status() in (psutil.STATUS_STOPPED, psutil.STATUS_TRACING_STOP))
    return False
