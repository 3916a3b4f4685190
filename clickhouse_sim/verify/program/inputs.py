"""Read what a program is given: to hide its secrets, and to distinguish its input's dates from the clock's.

The input is the commands and the environment, the files that they name, and the files that those name in turn, such
as a script's data. Input that is not found here, as in a compressed file, can only cause a gap.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path

from clickhouse_sim.verify.options import Options

_MOST_FILES = 100
_FILE_BYTES = 2**20
_NAMING_BYTES = 2**15  # a script names its files early, and the words of a data file are many
_WORD = re.compile(r"[\w./+-]*\w")
_COMMENT = re.compile(r'^\s*(?:#|//|-- ).*|^\s*"""(?s:.*?)"""', re.MULTILINE)  # may have the date of an edit


def input_texts(options: Options, started: float) -> Iterator[str]:
    """Yield the texts and file names. A file that has changed since the time.time() `started` may be output."""
    folder = options.workdir or Path()
    commands = [*options.command, options.setup, options.more_input, options.driver]
    for text in commands:
        yield _WORD.sub(_without_folder, _COMMENT.sub("", text))
    yield from (value for value in os.environ.values() if value[:1].isdigit())
    files = [path for text in commands for path in _named_files(text, folder)]
    files += [Path(value) for value in os.environ.values() if os.path.isfile(value)]
    if options.schema:
        files.append(options.schema)
    files = list(dict.fromkeys(files))
    for path in islice(files, _MOST_FILES):
        with suppress(OSError):
            if path.stat().st_mtime < started:
                text = _COMMENT.sub("", _file_text(path))
                yield from (path.name, text)
                named = (*_named_files(text, folder), *_named_files(text, path.parent))
                files += [each for each in dict.fromkeys(named) if each not in files]


def env_file_texts(options: Options) -> Iterator[str]:
    """Yield the `.env` files in and above the working directory and the script's folder, in a shell's notation."""
    folder = (options.workdir or Path()).absolute()
    starts = [folder, *(path.parent for word in options.command for path in _named_files(word, folder))]
    for each in dict.fromkeys(parent for start in starts for parent in (start, *start.parents)):
        for path in filter(os.path.isfile, {*each.glob(".env*"), *each.glob("*.env")}):
            with suppress(OSError):
                yield re.sub(" *= *", "=", _file_text(path))


def _file_text(path: Path) -> str:
    """Return the beginning of a text file, or nothing of a binary one. Raises OSError."""
    with path.open("rb") as file:
        data = file.read(_FILE_BYTES)
    return "" if b"\0" in data else data.decode(errors="replace")


def _without_folder(word: re.Match[str]) -> str:
    """A temporary folder may be named after the date."""
    return os.path.basename(word[0]) if os.path.exists(word[0]) else word[0]


def _named_files(text: str, folder: Path) -> Iterator[Path]:
    """Yield the files that the words name, also as a Python module, and those in the folders that they name."""
    for word in dict.fromkeys(_WORD.findall(text[:_NAMING_BYTES])):
        paths = [folder / word, folder / f"{word}.py"]
        with suppress(OSError):
            paths += islice(paths[0].iterdir(), _MOST_FILES)
        yield from filter(os.path.isfile, paths)
