"""Keep the steps that undo a run's changes on disk, with copies of the files, and execute them in reverse.

If verify dies, a watchdog executes them at once. Nothing does later, since the user's real job may have run by then.
"""

from __future__ import annotations

import os
import pickle
import secrets
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path
from typing import NamedTuple

from clickhouse_sim.terminal.escaping import printable
from clickhouse_sim.verify.program.confinement.files.steps import Created, Disputed, Moved, Removed, Step, Written
from clickhouse_sim.verify.program.confinement.files.writers import keeps_writer
from clickhouse_sim.verify.program.processes.watchdog import after_death

_STEPS, _DISPUTES = "steps", "disputed"
_COPIES, _KEPT = "copies", "kept"  # folders, in which a copy has a number and then the file's whole path
_EXIT_SECONDS = 2.0  # for killed processes to close their files
_WATCHDOG_EXIT_SECONDS = 10.0  # the watchdogs of the runs must first kill them


class Left(NamedTuple):
    """A path that was not restored. `error` is empty if the reason is another process. A new file has no `copy`."""

    path: str
    copy: str
    error: str

    def __str__(self) -> str:
        note = f"Another process may have written {self.path} during a run, so verify left it as it is."
        if self.error:
            note = f"verify could not restore {self.path}: {self.error}."
        return f"{note} The file from before that run is {self.copy}." if self.copy else note


def folder_prefix() -> str:
    """Unlike /tmp, /var/tmp outlasts a crash of the machine."""
    is_lasting = "TMPDIR" not in os.environ and os.access("/var/tmp", os.W_OK)
    return os.path.join(os.path.realpath("/var/tmp" if is_lasting else tempfile.gettempdir()), "chsim-files-")


class Journal:
    """Methods raise OSError, as for a full disk. The folder is created with the first step."""

    def __init__(self, folder: Path | None = None) -> None:
        self.folder = folder or Path(folder_prefix() + secrets.token_hex(8))
        self.disputed: set[str] = set()
        self._steps: list[tuple[int, Step]] = []  # each with its offset in the file
        self._numbers = count(1)
        self._is_complete = True  # no copy that the user needs is among the others
        self._watchdog: ExitStack | None = None

    def add(self, step: Step) -> None:
        self._open()
        self._steps.append((self._append(_STEPS, step), step))

    def dispute(self, path: str) -> None:
        if path not in self.disputed:
            self.disputed.add(path)
            self.suspect(path)

    def suspect(self, path: str) -> None:
        """Dispute the path only for the watchdog, which sees no further events."""
        self._append(_DISPUTES, path)

    def name_for_copy(self, path: str) -> str:
        self._open()
        copy = Path(f"{self.folder / _COPIES}/{next(self._numbers)}{path}")
        copy.parent.mkdir(parents=True)
        return str(copy)

    def undo(self, written: Callable[[], Iterable[set[str]]], seconds: float = _EXIT_SECONDS) -> list[Left]:
        """Execute and drop every step. Call when all runs have been killed. See `OtherWriters.written`."""
        left: dict[str, Left] = {}
        deadline = time.monotonic() + seconds
        while self._steps:
            offset, step = self._steps[-1]
            may_lose_writes = isinstance(step, Created | Written) and step.path not in self.disputed
            if may_lose_writes and keeps_writer(step.path, deadline):
                self.disputed.add(step.path)
            self.disputed.update(*written())
            try:
                step.undo(self.disputed)
            except (Disputed, OSError) as problem:
                self.disputed.add(step.path)
                copy = self._keep(step.copy) if isinstance(step, Written | Removed) and step.copy else ""
                left[step.path] = Left(step.path, copy, getattr(problem, "strerror", ""))  # the oldest copy wins
            own = {step.path, step.source} if isinstance(step, Moved) else {step.path}
            self.disputed.update(*filter(own.isdisjoint, written()))
            with suppress(OSError):
                os.truncate(self.folder / _STEPS, offset)  # a step must not run again after an earlier one
            self._steps.pop()
        self.disputed.clear()
        (self.folder / _DISPUTES).unlink(missing_ok=True)
        return list(left.values())

    def discard_copies(self, needed: Iterable[str]) -> None:
        """Call after `undo`."""
        numbers = {self._number_of(copy) for copy in needed}
        for folder in (self.folder / _COPIES).glob("*"):
            if self._is_complete and folder.name not in numbers:
                shutil.rmtree(folder, ignore_errors=True)

    def close(self) -> None:
        """Call after `undo`. The folder stays if it has a copy of a file that was not restored."""
        if self._is_complete:
            shutil.rmtree(self.folder / _COPIES, ignore_errors=True)
        with suppress(OSError):
            (self.folder / _STEPS).unlink(missing_ok=True)
            self.folder.rmdir()
        if self._watchdog:
            self._watchdog.close()

    def _number_of(self, copy: str) -> str:
        return Path(copy).relative_to(self.folder / _COPIES).parts[0]

    def _keep(self, copy: str) -> str:
        """Return a name of the copy that nothing deletes."""
        kept = copy.replace(str(self.folder / _COPIES), str(self.folder / _KEPT), 1)
        try:
            if not os.path.lexists(kept):
                os.makedirs(os.path.dirname(kept), exist_ok=True)
                os.link(copy, kept, follow_symlinks=False)
        except OSError:
            self._is_complete = False
            return copy
        return kept

    def _open(self) -> None:
        if self._watchdog is None:
            with ExitStack() as stack:
                stack.enter_context(after_death(__name__, self.folder, stderr=None))
                self.folder.mkdir(0o700)
                self._watchdog = stack.pop_all()

    def _append(self, name: str, record: object) -> int:
        """Return the record's offset."""
        with open(self.folder / name, "ab") as file:
            offset = file.tell()
            try:
                pickle.dump(record, file)
                file.flush()
            except OSError:
                os.truncate(file.name, offset)
                raise
        return offset

    def recover(self) -> list[Left]:
        """Undo the steps of a process that has died."""
        self._steps = [(offset, step) for offset, step in _records(self.folder / _STEPS) if isinstance(step, Step)]
        self.disputed = {str(path) for _, path in _records(self.folder / _DISPUTES)}
        left = self.undo(list, _WATCHDOG_EXIT_SECONDS)
        self.close()
        return left


def _records(path: Path) -> Iterator[tuple[int, object]]:
    with suppress(FileNotFoundError, EOFError, pickle.UnpicklingError), open(path, "rb") as file:
        while True:
            yield file.tell(), pickle.load(file)


if __name__ == "__main__":
    for each in Journal(Path(sys.argv[1])).recover():
        print(printable(str(each)), file=sys.stderr)
