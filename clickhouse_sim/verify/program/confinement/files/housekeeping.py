"""Recognize the files that a runtime or a package manager keeps for itself.

Such a tool expects several copies of itself at once, and the program never reads these files, so they are not
restored. Only known places count: to the system calls, a spool looks like a cache.
"""

from __future__ import annotations

import os
import re
from fnmatch import translate
from pathlib import Path

CACHE_TAG = "CACHEDIR.TAG"

# Each also covers what is below it.
_PLACES = {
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
_PATTERN = re.compile("|".join(translate(f"*/{place}/*") for places in _PLACES.values() for place in places))


def is_housekeeping(path: str, working_folder: str) -> bool:
    """Take absolute paths. The program's working folder is its own, even if it is in such a place."""
    file, own = Path(path), Path(working_folder)
    if file.is_relative_to(own):
        file = file.relative_to(own)
        return bool(_PATTERN.match(f"/{file}/")) or any(_is_cache(own / folder) for folder in file.parents[:-1])
    return bool(_PATTERN.match(f"{file}/")) or any(map(_is_cache, set(file.parents).difference(own.parents)))


def _is_cache(folder: Path) -> bool:
    """uv and Cargo mark theirs with CACHEDIR.TAG. So do virtual environments, which can hold a program's files."""
    return os.path.exists(folder / CACHE_TAG) and not os.path.exists(folder / "pyvenv.cfg")
