"""Notice that a program changes files in its working directory, which all its copies share."""

from __future__ import annotations

import os
import tempfile
from contextlib import suppress
from pathlib import Path

_MOST_ENTRIES = 50_000
_TOOL_FOLDERS = frozenset((".git", "__pycache__", "node_modules"))
_TOOL_MARKERS = frozenset(("pyvenv.cfg", "CACHEDIR.TAG"))


class SharedFiles:
    """Remembers modification times, nearest entries first. That of a folder shows a file that came and went."""

    def __init__(self, folder: Path | None) -> None:
        self._folder = str(folder or ".")
        self._times = self._read()

    def changed(self) -> str:
        """Return the path of a file or folder that has changed, or an empty string."""
        times = self._read()
        return next((path for path, time in reversed(self._times.items()) if times.get(path, time) != time), "")

    def _read(self) -> dict[str, int]:
        times: dict[str, int] = {}
        own, temporary = _own_output(), os.path.realpath(tempfile.gettempdir())
        folders = [self._folder]
        for folder in folders:
            if len(times) > _MOST_ENTRIES:
                break
            with suppress(OSError):
                entries = list(os.scandir(folder))
                is_tools = (
                    any(entry.name in _TOOL_MARKERS for entry in entries) or os.path.realpath(folder) == temporary
                )
                if is_tools and folder != self._folder:
                    continue
                times[folder] = os.stat(folder).st_mtime_ns
                for entry in entries:
                    if entry.is_dir(follow_symlinks=False):
                        if entry.name not in _TOOL_FOLDERS:
                            folders.append(entry.path)
                    elif ((found := entry.stat(follow_symlinks=False)).st_dev, found.st_ino) not in own:
                        times[entry.path] = found.st_mtime_ns
        return times


def _own_output() -> set[tuple[int, int]]:
    """Identify the files to which this process's stdout and stderr are redirected."""
    found = set()
    for descriptor in (1, 2):
        with suppress(OSError):
            found.add(((status := os.fstat(descriptor)).st_dev, status.st_ino))
    return found
