"""Paths of znodes."""

from __future__ import annotations

import re
from functools import lru_cache

ROOT = "/"

# Java's view of the text: characters beyond the basic plane are surrogate pairs there, so they are refused too.
_FORBIDDEN = "\x00-\x1f\x7f-\x9f\ud800-\uf8ff\ufff0-\uffff\U00010000-\U0010ffff"
_PATH = re.compile(rf"(?:/(?!\.\.?(?:/|\Z))[^/{_FORBIDDEN}]+)+")  # no name is empty, "." or ".."


@lru_cache(maxsize=4096)
def is_valid_path(path: str) -> bool:
    """ZooKeeper's rule for the path of a node that is written."""
    return path == ROOT or _PATH.fullmatch(path) is not None


def is_valid_new_path(path: str, sequential: bool) -> bool:
    """The same for a create, whose path gets the digits of a counter appended if it is sequential."""
    return is_valid_path(path + "0" if sequential else path)


def parent_path(path: str) -> str:
    """`/a` for `/a/b`, `/` for `/a` and for `/` itself."""
    return path[: path.rindex("/")] or ROOT
