"""The trace: a run's events as text lines and as one hash.

Two runs of the same tape must have equal hashes in any process. `first_difference` finds where they diverge.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from hashlib import blake2b
from typing import NamedTuple

from clickhouse_sim.simulation.world.events import Kind

_LINES_PER_HASHING = 1000


class Trace:
    """Lines in the order of events: `<virtual seconds> <who> <what>` for effects, `choice …` for draws.

    `now` returns the virtual time in seconds, and `draws` the hash of all choices so far, which is part of the
    trace's hash. Lines are kept only with `keep_lines`; the hash is always computed. `listeners` get each
    effect that is an event. They must not change anything.
    """

    def __init__(
        self, now: Callable[[], float], draws: Callable[[], bytes] = bytes, *, keep_lines: bool = False
    ) -> None:
        self.listeners: list[Callable[[str, str, Kind], None]] = []
        self._now = now
        self._draws = draws
        self._kept: list[str] | None = [] if keep_lines else None
        self._pending: list[str] = []
        self._hash = blake2b(digest_size=16)

    def note(self, who: str, what: str, kind: Kind | None = None) -> None:
        """An effect: a request, a reply, a disk operation, a message, a crash. One with a `kind` is an event."""
        line = f"{self._now():.6f} {who} {what}"
        self._pending.append(line.replace("\n", "\\n") if "\n" in line else line)
        if len(self._pending) >= _LINES_PER_HASHING:
            self._hash_pending()
        if kind is not None:
            for listener in self.listeners:
                listener(who, what, kind)

    def choice(self, label: str, options: int, index: int) -> None:
        """Keep the line of a draw; fits `Tape.observer`."""
        if self._kept is not None:
            self._hash_pending()
            self._kept.append(f"choice {label} {index}/{options}")

    @property
    def lines(self) -> list[str]:
        """The kept lines so far; none without `keep_lines`."""
        self._hash_pending()
        return self._kept or []

    def digest(self) -> str:
        """The hash of all that happened and was drawn so far, 32 hex digits."""
        self._hash_pending()
        whole = self._hash.copy()
        whole.update(self._draws())
        return whole.hexdigest()

    def _hash_pending(self) -> None:
        if self._pending:
            self._hash.update("\n".join((*self._pending, "")).encode())
        if self._kept is not None:
            self._kept += self._pending
        self._pending.clear()


class Difference(NamedTuple):
    """The first line (from 0) in which two traces differ, and its text in each. None means that a trace had ended."""

    position: int
    one: str | None
    other: str | None


def first_difference(one: Sequence[str], other: Sequence[str]) -> Difference | None:
    """The first line in which two traces differ, None if they are equal."""
    for position in range(max(len(one), len(other))):
        left = one[position] if position < len(one) else None
        right = other[position] if position < len(other) else None
        if left != right:
            return Difference(position, left, right)
    return None


def fingerprint(content: bytes) -> str:
    """Content as it stands in a trace line: its length and a short hash."""
    return f"{len(content)}:{blake2b(content, digest_size=4).hexdigest()}"
