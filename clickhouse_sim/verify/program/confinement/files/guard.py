"""Answer the held calls that concern files, and restore the user's files when no run is active."""

from __future__ import annotations

import errno
import os
import re
import signal
from collections.abc import Callable, Iterable
from contextlib import suppress
from fnmatch import translate
from pathlib import Path
from typing import NamedTuple

from clickhouse_sim.verify.program.confinement.files import journal
from clickhouse_sim.verify.program.confinement.files.changes import Change, Hidden, Kind, change_of, check_view
from clickhouse_sim.verify.program.confinement.files.originals import Irreversible, Originals
from clickhouse_sim.verify.program.confinement.files.steps import status_of
from clickhouse_sim.verify.program.confinement.files.uses import Lookups, Uses, shape_of
from clickhouse_sim.verify.program.confinement.seccomp import Call
from clickhouse_sim.verify.program.processes.watchdog import folder_prefix, id_of

_DATABASE_SUFFIXES = ("", "-journal", "-wal", "-shm")  # the files of SQLite
_HIDDEN = (
    "verify cannot see which files one of the program's processes changes, and has stopped it. That process may run "
    "as another user, or in a container. Work on a copy of the files, and add --unwatched."
)

_CACHE_TAG = "CACHEDIR.TAG"
# The places that a runtime or a package manager keeps for itself, with all that is below them. Such a tool expects
# several copies of itself at once, and the program never reads these files, so they are not restored. Only known
# places count: to the system calls, a spool looks like a cache.
_HOUSEKEEPING = {
    "Python": ("__pycache__",),
    "uv": ("uv-????????????????.lock", ".venv/.lock"),
    "Node": ("node-compile-cache", "v8-compile-cache*", "tsx-[0-9]*", "node_modules/.cache"),
    "npm": (".npm", "_logs/*-debug*.log", "_cacache", "_npx", "_update-notifier-last-checked"),
    "Yarn, Bun and Deno": (".cache/yarn", ".yarn/install-state.gz", ".bun", ".cache/deno"),
    "Java": ("hsperfdata_*", ".java_pid*", ".m2/repository", ".gradle"),
    "Go": ("go-build", "go-build[0-9]*", "go/telemetry", "pkg/mod/cache"),
    "Cargo": (".global-cache*", ".package-cache*"),
    ".NET": (".dotnet", "dotnet-diagnostic-*", "clr-debug-pipe-*"),
}
_HOUSEKEEPING_PATTERN = re.compile(
    "|".join(translate(f"*/{place}/*") for places in _HOUSEKEEPING.values() for place in places)
)


class Ending(NamedTuple):
    """With `has_state`, the program has changed a file that a restart may read. `problem` ends the verification."""

    has_state: bool = False
    problem: str = ""


class FileGuard:
    """Programs work in `folder`. The files at or below the `excluded` paths belong to a service.

    `notes` describe the files that could not be restored. Raises OSError.
    """

    def __init__(self, folder: str, excluded: Iterable[str] = ()) -> None:
        self._folder = folder
        private = (folder_prefix(), os.path.realpath(folder_prefix()), journal.folder_prefix())
        services = [f"{os.path.realpath(path)}{suffix}/" for path in excluded for suffix in _DATABASE_SUFFIXES]
        self._unprotected: tuple[str, ...] = ("/proc/", "/sys/", *private, *services)
        self.originals = Originals(self.is_protected)
        self.uses = Uses()
        self.lookups: Lookups | None = None
        self.checkpoints: set[str] = set()
        self.notes: list[str] = []
        self._known: set[str] | None = None  # the shapes of the paths that change without faults
        self._to_create: set[str] = set()  # at the program's next call, which comes after the setup
        self._active: set[str] = set()
        self._rewritten: set[str] = set()  # since the last restore, the paths that were not only appended to
        self._shared_logs: set[str] = set()
        self._problem = ""

    def close(self) -> None:
        self._restore()
        self.originals.close()

    def is_protected(self, path: str) -> bool:
        if f"{path}/".startswith(self._unprotected) or _is_housekeeping(path, self._folder):
            return False
        return not path.startswith("/dev/") or path.startswith("/dev/shm/") or Path(path).is_block_device()

    def begin(self, run: str) -> None:
        self._active.add(run)

    def end(self, run: str) -> Ending:
        """Call when the run's processes have been killed."""
        self._active.discard(run)
        changed = self.uses.end(id_of(Path(run)), self.is_protected)
        if not self._active:
            self._restore()
        return Ending(any(self._is_state(*each) for each in changed.items()), self._problem)

    def find_checkpoints(self, run: Callable[[], object]) -> bool:
        """Call after two runs. If the program changes the user's files, `run` it again to see which ones it reads.

        `run` returns a summary of the program's work. Return True, only once, if the program has a checkpoint. The
        earlier runs have not recorded its changes.
        """
        if self._known is not None:
            return False
        if self.uses.shared and self.uses.changed:
            self._classify_paths(run)
        self._known = set(map(shape_of, self.uses.changed))
        return bool(self.checkpoints)

    def _classify_paths(self, run: Callable[[], object]) -> None:
        """Distinguish checkpoints from logs, and from empty folders that the program creates if they are missing.

        A name alone can say what is done, as with `glob("*.done")`. So the program runs once more with the doubtful
        paths present and empty. It then writes a log again, but no marker. A plain folder changes no work.
        """
        lookups, usual_work = self._follow(run)
        folders = set(self.uses.empty_folders)
        checkpoints = (lookups.checkpoints & self.uses.changed) - folders
        files = (lookups.undecided & self.uses.changed) - checkpoints - folders
        if files or folders:
            self._to_create = files | folders
            again, work = self._follow(run)
            checkpoints |= again.unwritten(files)
            if work != usual_work:
                checkpoints |= folders
        self.checkpoints = checkpoints
        self.uses.excuse(lookups.unread(self.uses.appended) - checkpoints, folders - checkpoints)

    def _follow(self, run: Callable[[], object]) -> tuple[Lookups, object]:
        self.lookups = lookups = Lookups(set(self.uses.appended), self._folder)
        work = run()
        self.lookups = None
        return lookups, work

    def _is_state(self, path: str, only_appends: bool) -> bool:
        """A path that changes only after a fault may be a checkpoint, unless it looks like a log."""
        if self._known is None:
            return False
        if shape_of(path) in self._known:
            return shape_of(path) in map(shape_of, self.checkpoints)
        return not only_appends

    def answer(self, call: Call, run: Callable[[], str], *, by_program: bool) -> None:
        """Let the call continue once it can be undone. Raises OSError if its thread has ended."""
        try:
            change = change_of(call)
            if change is None or self.allows(call, change, run, by_program=by_program):
                call.resume()
        except Hidden:
            self._refuse(call, _HIDDEN)
        except OSError as error:
            if error.errno in (errno.EMFILE, errno.ENFILE):
                raise
            call.finish(errno.EFAULT if error.errno == errno.EIO else error.errno or errno.EINVAL)

    def allows(self, call: Call, change: Change, run: Callable[[], str], *, by_program: bool) -> bool:
        """Prepare for the change. Otherwise stop the caller, and return False. Raises OSError if it would fail."""
        try:
            if self.lookups and by_program:
                self._create_empty_paths(change, self.lookups)
                self.lookups.add(change)
            if paths := self._protected_paths(change):
                check_view(call.thread)
                self._save(change, paths, run(), by_program=by_program)
        except Hidden:
            self._refuse(call, _HIDDEN)
            return False
        except Irreversible as reason:
            path = change.source if change.source and self.is_protected(change.source) else change.path
            self._refuse(
                call,
                f"{'The program' if by_program else 'A command'} was about to change {path}, and verify stopped it. "
                f"That could not have been undone, because {reason}.\n"
                f"Verify on a copy of the file. If it belongs to a test service, add --source {path}=off.",
            )
            return False
        return True

    def _protected_paths(self, change: Change) -> list[str]:
        if change.kind in (Kind.READ, Kind.STAT) or (change.appends and change.path in self._shared_logs):
            return []
        self._notice_cache(change)
        return [path for path in (change.source, change.path) if path and self.is_protected(path)]

    def _save(self, change: Change, paths: list[str], run: str, *, by_program: bool) -> None:
        statuses = list(map(status_of, paths))  # if that fails, as in a closed folder, so does the call
        if change.kind is Kind.CREATE and any(statuses):
            return
        for path in paths:
            if change.kind is not Kind.LINK or path == change.path:
                self.uses.add(id_of(Path(run)), path, change, by_program=by_program)
            if not change.appends:
                self._rewritten.add(path)
        self.originals.save(change)

    def _notice_cache(self, change: Change) -> None:
        """A new folder that a tool marks as its cache stays whole, also if it is renamed or a virtual environment."""
        folder, name = os.path.split(change.path)
        if name == _CACHE_TAG and self.originals.is_new(folder):
            self._unprotected += (f"{folder}/",)
        is_cache = self.originals.is_new(change.source) and f"{change.source}/" in self._unprotected
        if change.kind is Kind.MOVE and is_cache and not os.path.lexists(change.path):
            self._unprotected += (f"{change.path}/",)

    def _create_empty_paths(self, change: Change, lookups: Lookups) -> None:
        """An empty log shows whether the program would read it, and means the same as none."""
        paths, self._to_create = self._to_create, set()
        if change.kind is Kind.STAT and change.path in lookups.logs:
            paths.add(change.path)
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
        for path in paths:
            with suppress(OSError):  # the program has yet to create a file's folder
                if path in self.uses.empty_folders:
                    self._create_folder(path)
                elif not os.path.lexists(path):
                    self.originals.save(Change(Kind.WRITE, path, flags))
                    os.close(os.open(path, flags, 0o666))

    def _create_folder(self, path: str) -> None:
        if not os.path.lexists(path):
            self._create_folder(os.path.dirname(path))
            self.originals.save(Change(Kind.CREATE, path))
            os.mkdir(path, 0o700)

    def _refuse(self, call: Call, problem: str) -> None:
        """A program that saw an error could handle it with further harm."""
        self._problem = self._problem or problem
        call.check()
        with suppress(OSError):
            os.kill(call.thread, signal.SIGKILL)

    def _restore(self) -> None:
        problems = []
        for left in self.originals.restore():
            self.notes.append(str(left))
            if left.error or left.path in self._rewritten:
                problems.append(str(left))
            else:
                self._shared_logs.add(left.path)
        self._rewritten.clear()
        if problems:
            advice = "Check that, and verify where nothing else uses the program's files."
            self._problem = "\n".join(filter(None, (self._problem, *problems, advice)))


def _is_housekeeping(path: str, working_folder: str) -> bool:
    """Return True if a tool keeps this file for itself. Both paths are absolute.

    The program's working folder is its own, even if it is in such a place.
    """
    file, own = Path(path), Path(working_folder)
    if file.is_relative_to(own):
        file = file.relative_to(own)
        return bool(_HOUSEKEEPING_PATTERN.match(f"/{file}/")) or any(
            _is_cache(own / folder) for folder in file.parents[:-1]
        )
    return bool(_HOUSEKEEPING_PATTERN.match(f"{file}/")) or any(
        map(_is_cache, set(file.parents).difference(own.parents))
    )


def _is_cache(folder: Path) -> bool:
    """Return True for a folder that is marked as a cache, as those of uv and Cargo are.

    Virtual environments have that mark too, but can hold a program's files.
    """
    return os.path.exists(folder / _CACHE_TAG) and not os.path.exists(folder / "pyvenv.cfg")
