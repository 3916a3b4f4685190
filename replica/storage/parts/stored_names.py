"""Keep tables such as `t` and `T` apart on a file system that ignores case, as that of macOS does by default.

A name is stored as it is, unless its folder has one that differs only in case. Its first letters are then escaped:
`T` beside `t` is stored as `%54`. `escape_for_file_name` escapes no letter, so a stored name is unambiguous, and
folders that were written by any release or on any file system are read without renaming them.

`LocalDisk` applies this to every path, so code above the `Disk` port never sees a stored name.
"""

from __future__ import annotations

import os
import re
import threading
from contextlib import suppress
from pathlib import Path
from urllib.parse import unquote

_WITH_USER_NAMES = re.compile(r"(data|metadata)(/[^/]+)?")  # these folders are never renamed
_ESCAPED_LETTER = re.compile(r"%(?:[46][1-9A-F]|[57][0-9A])")
_PLAIN_LETTER = re.compile(r"(?<!%)(?<!%[0-9A-F])[A-Za-z]")


class StoredNames:
    """Maps the names of databases and tables below a server's root to those on the disk. Thread-safe.

    A name is reserved at its first use and never released, so an operation on `t` cannot meet a `T` that was
    created meanwhile.
    """

    def __init__(self, root: Path, *, ignores_case: bool) -> None:
        self._root = root
        self._ignores_case = ignores_case
        self._folders: dict[str, dict[str, str]] = {}
        self._lock = threading.Lock()

    def stored(self, path: str) -> str:
        """Return the path on the disk, relative to the root. Raises OSError."""
        steps = path.split("/", 3)
        if steps[0] in ("data", "metadata"):
            for depth in range(1, min(len(steps), 3)):
                steps[depth] = self._stored_name("/".join(steps[:depth]), steps[depth])
        return "/".join(steps)

    def _stored_name(self, folder: str, name: str) -> str:
        with self._lock:
            if folder not in self._folders:
                self._folders[folder] = self._read(folder)
            names = self._folders[folder]
            if name not in names:
                names[name] = _unlike({each.lower() for each in names.values()}, name) if self._ignores_case else name
            return names[name]

    def _read(self, folder: str) -> dict[str, str]:
        with suppress(FileNotFoundError, NotADirectoryError):
            return {given_name(folder, each): each for each in os.listdir(self._root / folder)}
        return {}


def given_name(folder: str, stored: str) -> str:
    """Return the name that is stored as this entry of a folder."""
    if "%" not in stored or not _WITH_USER_NAMES.fullmatch(folder):
        return stored
    return _ESCAPED_LETTER.sub(lambda letter: unquote(letter[0]), stored)


def stored_path(root: Path, path: str) -> Path:
    """Locate a path for reading below the root of another process. Raises OSError."""
    return root / StoredNames(root, ignores_case=True).stored(path)


def _unlike(taken: set[str], name: str) -> str:
    """Escape as few letters as possible, because the length of a file name is limited."""
    while name.lower() in taken and (letter := _PLAIN_LETTER.search(name)):
        name = f"{name[: letter.start()]}%{ord(letter[0]):02X}{name[letter.end() :]}"
    return name
