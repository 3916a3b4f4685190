"""The values that some text of a verification has marked as secret, so that all its other texts can hide them."""

from __future__ import annotations

import re
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

SHORTEST_CUT = 6
"""A shorter beginning or end of a secret is not recognized."""


class SeenSecrets:
    """Keeps values only within `collecting`, since a server that redacts its log must not grow. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._users = 0
        self._traces: dict[str, tuple[str, ...]] = {}  # by value; any spelling or long part of it has one of them
        self.deduplication_tokens: set[str] = set()  # a program logs these as `token`, but they are no secrets

    @property
    def is_collecting(self) -> bool:
        return self._users > 0

    @contextmanager
    def collecting(self) -> Iterator[None]:
        with self._lock:
            self._users += 1
        try:
            yield
        finally:
            with self._lock:
                self._users -= 1
                if not self._users:
                    self._traces, self.deduplication_tokens = {}, set()

    def add(self, values: Iterable[str]) -> None:
        for value in values:
            if self.is_collecting and value not in self._traces:
                words = re.findall(r"[A-Za-z0-9]+", value) or [""]
                ends = words[0][:SHORTEST_CUT], words[-1][-SHORTEST_CUT:]
                self._traces[value] = (max(words, key=len), *ends)

    def all(self) -> list[str]:
        return list(self._traces)

    def possibly_in(self, text: str) -> list[str]:
        """Return quickly those that are worth a search in the text. A program may print thousands."""
        return [value for value, traces in self._traces.copy().items() if any(each in text for each in traces)]
