"""Follow the changes of the files in CHSIM_STATE_DIR, and halt the program right after one. This needs Linux.

An inotify descriptor signals its owner from within the system call that makes a change (inotify(7), fcntl(2)). With
the program as the owner, it can be stopped or killed there, in any language and without tracing it.
"""

from __future__ import annotations

import fcntl
import os
import re
import signal
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import psutil
from inotify_simple import INotify, flags

from clickhouse_sim.verify.history.schedule import FileChange

_CHANGES = flags.CLOSE_WRITE | flags.MOVED_TO | flags.DELETE
_GENERATED = re.compile(r"[^\W_]*\d[^\W_]*")


class CheckpointWatch:
    """Raises OSError if the system has no inotify instance to give."""

    def __init__(self, folder: Path) -> None:
        if not hasattr(fcntl, "F_SETSIG"):
            raise OSError("inotify needs Linux")
        self._folder = folder
        self._inotify = INotify(nonblocking=True)
        self._group = 0
        self.remaining = 0  # the changes until the kill

    def close(self) -> None:
        self._inotify.close()

    def changes(self) -> list[FileChange]:
        """Return the changes since the last call that another one followed. A kill after the last adds nothing.

        A file that is written and then renamed is one change. Of names that differ only in numbers, the first counts.
        """
        events = self._inotify.read(timeout=0)
        self._watch(_CHANGES | flags.MOVED_FROM)
        counts = dict.fromkeys((flags.CLOSE_WRITE, flags.MOVED_TO, flags.DELETE), 0)
        changes: list[FileChange] = []
        for event in events:
            if kind := event.mask & _CHANGES:
                counts[kind] += 1
                changes.append(FileChange(event.name, kind, counts[kind]))
            elif changes and (changes[-1].name, changes[-1].kind) == (event.name, flags.CLOSE_WRITE):
                changes.pop()
        firsts: dict[tuple[str, int], FileChange] = {}
        for change in changes[:-1]:
            firsts.setdefault((_GENERATED.sub("", change.name), change.kind), change)
        return list(firsts.values())

    def arm(self, change: FileChange, group: int) -> None:
        """Kill a process group at that change from now. Earlier ones of its kind stop the group until `step`."""
        self._watch(change.kind)
        self._inotify.read(timeout=0)
        self._group = group
        fcntl.fcntl(self._inotify, fcntl.F_SETOWN, -group)
        self._expect(change.occurrence)

    def disarm(self) -> None:
        self._expect(0)

    def step(self, processes: Sequence[psutil.Process]) -> bool:
        """Let a stopped program continue. Return True once it has made the change."""
        if self.remaining > 1 and not any(map(_is_stopped, processes)):
            return False
        events = [event for event in self._inotify.read(timeout=0) if event.mask & _CHANGES or self.remaining == 1]
        self._expect(max(0, self.remaining - len(events)))
        if self.remaining:
            with suppress(ProcessLookupError):
                os.killpg(self._group, signal.SIGCONT)
        return not self.remaining

    def _expect(self, changes: int) -> None:
        self.remaining = changes
        fcntl.fcntl(self._inotify, fcntl.F_SETSIG, signal.SIGKILL if changes == 1 else signal.SIGSTOP)
        fcntl.fcntl(self._inotify, fcntl.F_SETFL, os.O_NONBLOCK | (os.O_ASYNC if changes else 0))

    def _watch(self, mask: int) -> None:
        for folder, _, _ in os.walk(self._folder):
            with suppress(FileNotFoundError, PermissionError):
                self._inotify.add_watch(folder, mask)


def _is_stopped(process: psutil.Process) -> bool:
    with suppress(psutil.Error):
        return bool(process.status() == psutil.STATUS_STOPPED)
    return False
