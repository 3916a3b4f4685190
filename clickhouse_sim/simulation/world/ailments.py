"""Injected faults of a machine that persist across restarts of its replica."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from replica.runtime.environment import PartFiles


@dataclass(slots=True)
class Ailments:
    """Jobs take `slowdown` times as long; `spoil`, if there is one, changes each part that arrives from elsewhere."""

    slowdown: int = 1
    spoil: Callable[[PartFiles], PartFiles] | None = None


@dataclass(slots=True)
class Habits:
    """What clients do: whether each insert is sent twice, and how long they wait for an answer.

    A client that waits no longer asks again elsewhere while its first question is still being worked on. One that
    `hangs_up` lets its server know, and what is being done for it is cancelled.
    """

    sends_twice: bool = False
    hangs_up: bool = False
    patience_seconds: float = 60
