"""Read what a program has saved in CHSIM_STATE_DIR. A time that it saves before a write survives a restart."""

from __future__ import annotations

from contextlib import suppress
from itertools import islice
from pathlib import Path

# Checkpoints are few and small. A time that is missed because of these limits can only cause a gap.
_MOST_ENTRIES = 100
_FILE_BYTES = 2**16


class SavedState:
    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._known: set[int] = set()  # hashes

    def new_texts(self) -> list[str]:
        """Return the file names and contents that no earlier call has. Binary files, as of SQLite, count too."""
        texts: list[str] = []
        with suppress(OSError):  # the program may remove the folder, or a file, at any time
            for path in islice(self._folder.rglob("*"), _MOST_ENTRIES):
                texts.append(path.name)
                if path.is_file():
                    with suppress(OSError), path.open("rb") as file:
                        texts.append(file.read(_FILE_BYTES).decode(errors="replace"))
        new = [text for text in texts if hash(text) not in self._known]
        self._known.update(map(hash, new))
        return new
