"""Names of faults, reached states, invariants and random choices.

Each has a stable key and a display name. The key is stored in JSON, tapes and trace hashes, so it never changes.
People read the display name. Wherever a `Name` is required, mypy rejects a string that was not declared here.
"""

from __future__ import annotations

from typing import NewType

Name = NewType("Name", str)

DISPLAY_NAMES: dict[str, str] = {}


def named(key: str, display_name: str = "") -> Name:
    """Declare a name and return its key. Omit `display_name` if the key is in the field's terms already."""
    if DISPLAY_NAMES.setdefault(key, display_name or key) != (display_name or key):
        raise ValueError(f"{key!r} already has the display name {DISPLAY_NAMES[key]!r}")
    return Name(key)


def display(key: str) -> str:
    """Return the display name. An unknown key, such as one recorded by another version, is returned unchanged."""
    return DISPLAY_NAMES.get(key, key)


class Names(list[Name]):
    """A group of names, in the order of their declaration."""

    def add(self, key: str, display_name: str = "") -> Name:
        self.append(named(key, display_name))
        return self[-1]
