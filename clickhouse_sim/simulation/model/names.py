"""A list that invariants and notable states enter where they are declared, so that all can be listed."""

from __future__ import annotations


class Names(list[str]):
    """A group of names, in the order of their declaration."""

    def add(self, name: str) -> str:
        self.append(name)
        return name
